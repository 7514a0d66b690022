/** The consumer groups of a topic, and the worker groups of a queue. */
import { History, Pause, Play, Users } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Badge, Count } from "../components/values";
import { count, counted, sum } from "../format";
import { useGet } from "../polling";
import { link } from "../router";
import { useCan } from "../session";

function lag({ committed, log_start, end }: Schemas["ConsumerPartitionStatus"]): number {
  const behind = (offset: string): number => Number(BigInt(end) - BigInt(offset));
  return Math.max(Math.min(behind(committed?.offset ?? log_start), behind(log_start)), 0);
}

function ConsumerGroup({
  topic,
  group: { name, members, partitions },
}: {
  topic: string;
  group: Schemas["ConsumerGroupStatus"];
}): JSX.Element {
  const run = async ({ to = "", partition }: Values): Promise<void> =>
    done(
      `Moved ${name}.`,
      await post("/topics/{topic}/groups/{group}/reset", {
        topic,
        group: name,
        to,
        partition: partition ? Number(partition) : undefined,
      }),
    );
  const body = (
    <>
      <p>The group must have no members. Moving it back repeats events, and moving it forward skips them.</p>
      <Field
        name="to"
        label="New position"
        required
        suggestions={["earliest", "latest"]}
        hint="earliest, latest, an offset, a timestamp, or a duration ago such as 2h"
      />
      <Field
        name="partition"
        label="Partition"
        options={[
          ["", `all (${partitions.length})`],
          ...partitions.map(({ partition }): [string, string] => [String(partition), String(partition)]),
        ]}
      />
    </>
  );
  const aside = (
    <>
      <span class="muted">
        {counted(members.length, "member")}, lag {count(sum(partitions, lag))}
      </span>
      {useCan()("admin", topic) && (
        <Command icon={History} run={() => ask({ title: `Reset ${name}`, confirm: "Reset", body, run })}>
          Reset…
        </Command>
      )}
    </>
  );
  const waiting = partitions.find((row) => row.waiting);
  const awaited = partitions.find((row) => row.awaited_offset !== "0");
  return (
    <Card title={name} aside={aside} flush>
      {waiting && (
        <Notice severity="warn">
          To keep key order, partitions from {waiting.partition} on wait until the older ones are committed up to the
          change{awaited && ` (offset ${awaited.awaited_offset} in partition ${awaited.partition})`}.
        </Notice>
      )}
      <Table
        label={`Partitions of ${name}`}
        rows={partitions}
        limit={12}
        rowKey={(row) => row.partition}
        columns={[
          { title: "Partition", cell: (row) => row.partition },
          {
            title: "Member",
            kind: "fill",
            cell: (row) =>
              members.find((member) => member.id === row.owner)?.client ?? (
                <span class="muted">{row.waiting ? "waiting" : "none"}</span>
              ),
          },
          {
            title: "Committed offset",
            kind: "number",
            cell: (row) =>
              row.committed && lag(row) > 0 ? (
                <a href={link(`topics/${topic}/${row.partition}/${row.committed.offset}`)}>{row.committed.offset}</a>
              ) : (
                (row.committed?.offset ?? "–")
              ),
          },
          { title: "End", kind: "number", cell: (row) => row.end },
          { title: "Lag", kind: "number", cell: (row) => <Count of={lag(row)} tone="warn" /> },
        ]}
      />
    </Card>
  );
}

export function ConsumerGroups({ topic }: { topic: string }): JSX.Element {
  return (
    <Loaded from={useGet("/topics/{topic}/groups", { topic })}>
      {({ groups }) =>
        groups.length > 0 ? (
          groups.map((group) => <ConsumerGroup key={group.name} topic={topic} group={group} />)
        ) : (
          <Card>
            <Empty icon={Users} title="No consumer groups">
              Start one with <code>arqon consume {topic} --group NAME</code>.
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}

export function WorkerGroups({
  topic,
  leaders,
}: {
  topic: string;
  leaders: Schemas["PartitionStatus"][];
}): JSX.Element {
  const names = [...new Set(leaders.flatMap((leader) => leader.backlogs.map((backlog) => backlog.group)))]
    .filter(Boolean)
    .sort();
  const backlogs = (name: string) =>
    leaders.map(
      ({ backlogs }) => backlogs.find(({ group }) => group === name) ?? backlogs.find(({ group }) => group === ""),
    );
  const isPaused = (name: string): boolean => leaders.some((leader) => leader.paused.includes(name));
  const toggle = (group: string): JSX.Element => {
    const [action, verb] = isPaused(group) ? (["resume", "Resume"] as const) : (["pause", "Pause"] as const);
    return (
      <Command
        icon={isPaused(group) ? Play : Pause}
        run={async () => done(`${verb}d ${group}.`, await post("/queues/{topic}", { topic, group, action }))}
      >
        {verb}
      </Command>
    );
  };
  return (
    <Card flush>
      <Table
        label="Worker groups"
        rows={names}
        rowKey={(name) => name}
        empty={
          <Empty icon={Users} title="No worker has connected yet">
            Start one with <code>arqon work {topic} -- COMMAND</code>.
          </Empty>
        }
        columns={[
          {
            title: "Group",
            kind: "fill",
            cell: (name) => (
              <>
                {name} {(isPaused(name) || isPaused("")) && <Badge state="paused" />}
              </>
            ),
          },
          {
            title: "Waiting",
            kind: "number",
            cell: (name) => <Count of={sum(backlogs(name), (backlog) => backlog?.ready)} />,
          },
          {
            title: "Running",
            kind: "number",
            cell: (name) => <Count of={sum(backlogs(name), (backlog) => backlog?.leased)} />,
          },
          useCan()("admin", topic) && !isPaused("") && { title: "Actions", kind: "actions", cell: toggle },
        ]}
      />
    </Card>
  );
}
