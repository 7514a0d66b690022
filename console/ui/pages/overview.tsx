import { Activity, ChevronRight, CircleCheck } from "lucide-preact";
import type { JSX } from "preact";
import { ActivityChart, WindowPicker } from "../components/chart";
import { Card, Page, Stat } from "../components/layout";
import { Empty, Loaded, SeverityIcon } from "../components/states";
import { count, counted, rate, sum } from "../format";
import { useGet } from "../polling";
import { current, link } from "../router";
import {
  canaryFindings,
  circuitFindings,
  clusterFindings,
  stopFinding,
  topicFindings,
  type Finding,
} from "./attention";
import { LatestFailures, useFailures } from "./failures";
import { isActive, QueueTable } from "./queues";

const WINDOW_SECONDS: Record<string, number | undefined> = {
  "5m": 300,
  "15m": 900,
  "1h": 3_600,
  "24h": 86_400,
  "7d": 604_800,
};
const CHART_TOPIC_COUNT = 6;

function Attention({ findings }: { findings: Finding[] }): JSX.Element {
  if (findings.length === 0)
    return (
      <Empty icon={CircleCheck} title="Nothing needs attention">
        All nodes respond, and no queue or circuit is stuck.
      </Empty>
    );
  const sorted = findings.toSorted((one, other) => Number(other.severity === "bad") - Number(one.severity === "bad"));
  return (
    <ul class="findings">
      {sorted.slice(0, 50).map(({ severity, text, href }) => (
        <li>
          <a href={href}>
            <SeverityIcon severity={severity} />
            <span class="grow">{text}</span>
            <ChevronRight size={14} />
          </a>
        </li>
      ))}
    </ul>
  );
}

export function Overview(): JSX.Element {
  const chosen = current().query.window ?? "";
  const window = WINDOW_SECONDS[chosen] ? chosen : "15m";
  const cluster = useGet("/cluster", {});
  const statistics = useGet("/statistics", { window });
  const [circuits, operators] = [useGet("/circuits", {}, 5_000), useGet("/operators", {}, 5_000)];
  const releases = useGet("/replays", {}, 10_000);
  const topics = statistics.data?.topics.toSorted(
    (one, other) => Number(other.recent_events) - Number(one.recent_events),
  );
  const busy = topics?.filter((row) => Number(row.recent_events) > 0);
  const activity = useGet(
    "/activity",
    busy
      ? {
          window,
          topic: busy
            .slice(0, CHART_TOPIC_COUNT)
            .map((row) => row.topic)
            .sort(),
        }
      : null,
    5_000,
  );
  const failures = useFailures({ ended_since: window });

  const [nodes, queues] = [cluster.data?.nodes ?? [], topics?.filter((row) => row.queue) ?? []];
  const problems = cluster.data ? clusterFindings(cluster.data).filter(({ severity }) => severity !== "info") : [];
  const health = cluster.error
    ? "Unreachable"
    : cluster.data &&
      (cluster.data.metadata_leader === "0" ? "No quorum" : problems.length > 0 ? "Degraded" : "Healthy");
  const findings = [
    ...(cluster.data ? clusterFindings(cluster.data) : []),
    ...(operators.data?.stops.map(stopFinding) ?? []),
    ...(topics?.toSorted((one, other) => one.topic.localeCompare(other.topic)).flatMap(topicFindings) ?? []),
    ...(circuits.data?.circuits.flatMap(circuitFindings) ?? []),
    ...(releases.data ? canaryFindings(releases.data) : []),
  ];
  const events = sum(topics ?? [], (row) => row.recent_events);
  const failed = failures.data;
  return (
    <Page title="Overview" actions={<WindowPicker selected={window} />}>
      <div class="stats">
        <Stat
          label="Health"
          href={link("cluster")}
          value={health}
          tone={health === "Healthy" ? "good" : "bad"}
          note={
            cluster.data && !cluster.error
              ? `${nodes.filter((node) => node.reachable).length} of ${counted(nodes.length, "node")} up, ${counted(cluster.data.partition_count, "partition")}`
              : undefined
          }
        />
        <Stat
          label="Throughput"
          href={link("topics", { sort: "Rate" })}
          value={topics && rate(events / (WINDOW_SECONDS[window] ?? 1))}
          note={topics && `on average; ${counted(events, "event")} in ${window}`}
        />
        <Stat
          label="Backlog"
          href={link("jobs", { sort: "Waiting" })}
          value={topics && count(sum(queues, ({ queue }) => (queue?.has_questions ? 0 : queue?.ready)))}
          note={topics && `jobs waiting, ${count(sum(queues, (row) => row.queue?.running))} running`}
        />
        <Stat
          label="Failures"
          href={link("failures", { window })}
          value={failed && `${count(failed.pipelines.length)}${failed.partial ? "+" : ""}`}
          tone={Boolean(failed?.pipelines.length) && "bad"}
          note={
            topics &&
            `in ${window}, ${counted(
              sum(queues, (row) => row.queue?.dead_letters),
              "open dead letter",
            )}`
          }
        />
      </div>
      <div class="columns wide-left">
        <Card title="Busiest topics">
          <Loaded from={busy ? activity : { error: statistics.error }}>
            {(data) =>
              data.series.length > 0 ? (
                <ActivityChart activity={data} />
              ) : (
                <Empty icon={Activity} title={`No events in the last ${window}`}>
                  {topics?.length ? (
                    "Choose a longer window, or publish from a topic's page."
                  ) : (
                    <>
                      Create a queue with <code>arqon topic create demo.jobs</code>.
                    </>
                  )}
                </Empty>
              )
            }
          </Loaded>
        </Card>
        <Card title="Needs attention" aside={findings.length > 0 && <span class="muted">{findings.length}</span>} flush>
          {findings.length > 0 && <Attention findings={findings} />}
          <Loaded from={statistics}>{() => findings.length === 0 && <Attention findings={[]} />}</Loaded>
        </Card>
      </div>
      <LatestFailures from={failures} href={link("failures", { window })} />
      {queues.some(isActive) && (
        <Card title="Active queues" aside={<a href={link("jobs")}>All queues</a>} flush>
          <QueueTable rows={queues.filter(isActive)} window={window} limit={8} />
        </Card>
      )}
    </Page>
  );
}
