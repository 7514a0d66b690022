import type { JSX } from "preact";
import type { Schemas } from "../api";
import { Card, Facts, Page } from "../components/layout";
import { Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Badge, Count, Meter, Usage } from "../components/values";
import { count, size } from "../format";
import { useGet } from "../polling";
import { useCan } from "../session";
import { clusterFindings } from "./attention";

const QUOTAS = [
  ["partitions", "Partitions", count],
  ["stored_bytes", "Stored", size],
  ["publish_events_per_second", "Events/s", count],
  ["publish_bytes_per_second", "Bytes/s", size],
  ["connections", "Connections", count],
  ["running_jobs", "Running jobs", count],
  ["circuits", "Circuits", count],
  ["policies", "Policies", count],
] as const;

function stateOf({ reachable, not_ready, info }: Schemas["NodeStatus"]): string {
  return !reachable ? "unreachable" : not_ready ? "not ready" : info?.leaving ? "leaving" : "ready";
}

function Nodes({ cluster }: { cluster: Schemas["ClusterStatusResponse"] }): JSX.Element {
  return (
    <>
      {clusterFindings(cluster).map(({ severity, text }) => (
        <Notice severity={severity}>{text}</Notice>
      ))}
      <Card>
        <Facts
          facts={{
            Name: cluster.cluster,
            "Metadata leader": cluster.metadata_leader === "0" ? "none" : `node ${cluster.metadata_leader}`,
            Topics: count(cluster.topic_count),
            Partitions: count(cluster.partition_count),
            "Without a leader": count(cluster.leaderless_count),
            Format: cluster.format,
          }}
        />
      </Card>
      <Card title="Nodes" flush>
        <Table
          label="Nodes"
          rows={cluster.nodes}
          rowKey={(node) => node.info?.node ?? ""}
          columns={[
            { title: "Node", cell: (node) => <strong>node {node.info?.node}</strong> },
            { title: "State", cell: (node) => <Badge state={stateOf(node)} /> },
            ...(cluster.nodes.some((node) => node.zone)
              ? [{ title: "Zone", cell: (node: Schemas["NodeStatus"]) => node.zone }]
              : []),
            { title: "Address", kind: "fill", cell: (node) => <span class="mono">{node.info?.client_address}</span> },
            {
              title: "Metadata",
              cell: ({ info, voter }) =>
                info?.node === cluster.metadata_leader ? "leader" : voter ? "voter" : "learner",
            },
            {
              title: "Partitions led",
              cell: (node) => (
                <span class="row nowrap">
                  <Meter label="Share of leaders" share={node.leader_count / Math.max(cluster.partition_count, 1)} />
                  {count(node.leader_count)}
                </span>
              ),
            },
            {
              title: "Replicas",
              kind: "number",
              cell: (node) => <Count of={node.reachable ? node.replica_count : null} />,
            },
            { title: "Version", cell: (node) => node.program },
          ]}
        />
      </Card>
      {cluster.moves.length > 0 && (
        <Card title="Replica moves" flush>
          <Table
            label="Replica moves"
            rows={cluster.moves}
            limit={10}
            rowKey={(move) => `${move.tenant}/${move.topic}/${move.partition}`}
            columns={[
              { title: "Partition", cell: (move) => `${move.tenant}: ${move.topic}/${move.partition}` },
              { title: "Nodes", cell: (move) => `${move.from.join(", ")} → ${move.to.join(", ")}` },
              { title: "Phase", kind: "fill", cell: (move) => move.phase },
              { title: "Entries behind", kind: "number", cell: (move) => <Count of={move.behind} /> },
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function Cluster(): JSX.Element {
  const tenants = useGet("/tenants", { all: useCan()("admin", "cluster") }, 5_000);
  return (
    <Page title="Cluster">
      <Loaded from={useGet("/cluster", {}, 2_000)}>{(cluster) => <Nodes cluster={cluster} />}</Loaded>
      <Card
        title="Quotas"
        aside={
          Boolean(tenants.data?.silent_nodes.length) && (
            <span class="muted">without node {tenants.data?.silent_nodes.join(", ")}</span>
          )
        }
        flush
      >
        <Loaded from={tenants}>
          {({ tenants }) => (
            <Table
              label="Quotas"
              rows={tenants}
              rowKey={({ usage }) => usage?.tenant ?? ""}
              columns={[
                { title: "Tenant", cell: ({ usage, quota }) => <strong>{usage?.tenant ?? quota?.tenant}</strong> },
                ...QUOTAS.map(([name, title, show]) => ({
                  title,
                  cell: ({ usage, quota }: Schemas["TenantStatus"]) => (
                    <Usage label={title} used={usage?.[name] ?? "0"} limit={quota?.[name]} show={show} />
                  ),
                })),
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
