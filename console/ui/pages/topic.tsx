import { Activity } from "lucide-preact";
import type { JSX } from "preact";
import type { Schemas } from "../api";
import { ActivityChart, WindowPicker } from "../components/chart";
import { Card, Facts, Page, Tabs } from "../components/layout";
import { Publish } from "../components/publish";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Badge, Count, isQueue, topicClasses } from "../components/values";
import { counted, duration, relative, size, sum } from "../format";
import { parse, toLines } from "../payload/json";
import { useGet } from "../polling";
import { current, link } from "../router";
import { OpenPulses } from "./open-pulses";
import { Events } from "./topic-events";
import { ConsumerGroups, WorkerGroups } from "./topic-groups";

function retained({ committed, log_start, compaction }: Schemas["PartitionStatus"]): bigint {
  const removed = compaction ? BigInt(compaction.end) - BigInt(compaction.record_count) : 0n;
  return BigInt(committed) - (removed > BigInt(log_start) ? removed : BigInt(log_start));
}

function lastPass({ pass_ms, end, dirty_size }: Schemas["CompactionStatus"]): string {
  return pass_ms === "0" ? "not yet" : `${relative(pass_ms)}, to offset ${end}; ${size(dirty_size)} since`;
}

function rateLimit(rate?: Schemas["Rate"]): string | undefined {
  return rate && `${rate.count} per ${duration(rate.period_ms)}`;
}

function indented(json: string): string {
  const value = parse(json);
  return value === undefined ? json : toLines(value, {}).join("\n");
}

function Partitions({
  topic,
  leaders,
}: {
  topic: Schemas["TopicDescription"];
  leaders: Schemas["PartitionStatus"][];
}): JSX.Element {
  const window = current().query.window ?? "1h";
  const activity = useGet("/activity", { topic: [topic.topic], window }, 5_000);
  const rows = topic.partitions.map((partition) => ({
    ...partition,
    status: leaders.find((leader) => leader.partition === partition.partition),
  }));
  return (
    <>
      <div class="columns wide-left">
        <Card title="Activity" aside={<WindowPicker selected={window} />}>
          <Loaded from={activity}>
            {(data) =>
              data.series[0]?.counts.some(Boolean) ? (
                <ActivityChart activity={data} />
              ) : (
                <Empty icon={Activity} title={`No events in the last ${window}`} />
              )
            }
          </Loaded>
        </Card>
        <Card title="Settings">
          <Facts
            facts={{
              Class: topic.compaction ? `${topic.class}, compacted` : topic.class,
              Replicas: topic.replication,
              Retention: topic.retention_ms === "0" ? "unlimited" : duration(topic.retention_ms),
              "Size per partition": topic.retention_bytes === "0" ? "unlimited" : size(topic.retention_bytes),
              "Compaction delay": topic.compaction && duration(topic.compaction.delay_ms),
              "Compaction lag": topic.compaction && duration(topic.compaction.lag_ms),
              "Tombstone retention": topic.compaction && duration(topic.compaction.tombstone_ms),
              Partitioner: topic.partitioner === "PARTITIONER_MURMUR2" && "murmur2",
              Compression: [undefined, "lz4", "zstd"][topic.compression],
              Attempts: isQueue(topic.topic) && !topic.answer_schema && topic.attempts_max,
              Results: topic.results_topic && <a href={link(`topics/${topic.results_topic}`)}>{topic.results_topic}</a>,
              Exclusive: topic.exclusive && "one job at a time",
              "Require silence":
                topic.exclusive && (topic.queue?.require_silence ? "on: no job starts while a pulse is open" : "off"),
              "Require idempotence": topic.exclusive && (topic.queue?.require_idempotence ? "on" : "off"),
              "Job ids remembered": topic.queue?.job_ids || undefined,
              Concurrency: topic.queue?.concurrency || undefined,
              "Rate limit": rateLimit(topic.queue?.rate),
              "Concurrency per key": topic.queue?.key_concurrency || undefined,
              "Rate limit per key": rateLimit(topic.queue?.key_rate),
              Fairness: topic.queue?.fair && "submitters take turns",
              "Large payloads": topic.queue?.large_payloads && "allowed",
            }}
          />
        </Card>
      </div>
      {topic.answer_schema && (
        <Card title="Schema of the answers">
          <pre class="code" tabIndex={0}>
            {indented(topic.answer_schema)}
          </pre>
        </Card>
      )}
      {topic.schemas.length > 0 && (
        <Card title="Schemas">
          {topic.schemas.map(({ name, definition }, index) => (
            <details key={name}>
              <summary>
                {name} {index === 0 && <span class="muted">(also for events that name none)</span>}
              </summary>
              <pre class="code" tabIndex={0}>
                {indented(definition)}
              </pre>
            </details>
          ))}
        </Card>
      )}
      <Card flush>
        <Table
          label="Partitions"
          rows={rows}
          rowKey={(row) => row.partition}
          columns={[
            {
              title: "Partition",
              cell: ({ partition }) => <a href={link(`topics/${topic.topic}`, { partition })}>{partition}</a>,
            },
            {
              title: "Leader",
              cell: (row) => (row.status ? `node ${row.leader_node}` : <Badge state="unreachable" />),
            },
            { title: "Replicas", cell: (row) => row.replica_nodes.join(", ") },
            {
              title: "Retention holds",
              kind: "fill",
              cell: ({ status }) => (
                <span class="muted">
                  {status?.holders.map(({ kind, name, floor }) => `${kind} ${name} at ${floor}`).join(", ")}
                </span>
              ),
            },
            topic.compaction !== undefined && {
              title: "Compacted",
              cell: ({ status }) => status?.compaction && lastPass(status.compaction),
            },
            { title: "First offset", kind: "number", cell: ({ status }) => status?.log_start },
            { title: "Next offset", kind: "number", cell: ({ status }) => status?.committed },
            {
              title: "Events",
              kind: "number",
              cell: ({ status }) => <Count of={status && String(retained(status))} />,
            },
            { title: "Size", kind: "number", cell: ({ status }) => status && size(status.size) },
          ]}
        />
      </Card>
    </>
  );
}

export function Topic({ topic }: { topic: string }): JSX.Element {
  const status = useGet("/topics/{topic}", { topic });
  const [tab, description, leaders] = [current().query.tab ?? "", status.data?.description, status.data?.leaders ?? []];
  if (description) topicClasses.set(topic, description.class);
  const refusal = leaders.find((leader) => leader.refuses)?.refuses;
  const failing = leaders.find((leader) => leader.compaction?.problem);
  const events = leaders.reduce((total, leader) => total + retained(leader), 0n);
  // Only workers and the broker write to the others.
  const takesEvents =
    description && !description.artifacts_of && ["events", "jobs", "streams"].includes(description.class);
  return (
    <Page
      title={topic}
      trail={[["Topics", "topics"]]}
      about={
        description
          ? `${counted(events, "event")} in ${counted(description.partitions.length, "partition")}, ${size(sum(leaders, (leader) => leader.size))}`
          : "\u00a0"
      }
      actions={
        <>
          {isQueue(topic) && <a href={link(`jobs/${topic}`)}>View as jobs</a>}
          {takesEvents && <Publish topic={topic} isCompacted={Boolean(description.compaction)} />}
        </>
      }
    >
      <OpenPulses topic={topic} rig={leaders[0]?.rig} />
      {refusal && <Notice severity="bad">{`This topic rejects writes: ${refusal}`}</Notice>}
      {failing?.compaction && (
        <Notice severity="bad">{`Compaction of partition ${failing.partition} failed: ${failing.compaction.problem}`}</Notice>
      )}
      <Tabs
        label="Topic"
        selected={tab}
        href={(tab) => link(`topics/${topic}`, { tab })}
        tabs={[
          ["", "Events"],
          ["partitions", "Partitions"],
          ...(description?.answer_schema ? [] : [["groups", "Groups"] satisfies [string, string]]),
        ]}
      />
      {tab === "" ? (
        <Events topic={topic} />
      ) : (
        <Loaded from={status}>
          {() =>
            description && (tab === "partitions" || description.answer_schema) ? (
              <Partitions topic={description} leaders={leaders} />
            ) : isQueue(topic) ? (
              <WorkerGroups topic={topic} leaders={leaders} />
            ) : (
              <ConsumerGroups topic={topic} />
            )
          }
        </Loaded>
      )}
    </Page>
  );
}
