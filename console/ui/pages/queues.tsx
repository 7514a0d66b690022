import { ListChecks, Pause, Play } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, toast } from "../components/commands";
import { matchesName, NameFilter } from "../components/form";
import { Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table, type Column } from "../components/table";
import { Badge, Count } from "../components/values";
import { counted, sum } from "../format";
import { useGet } from "../polling";
import { link } from "../router";
import { useCan } from "../session";

type Row = Schemas["TopicStatistics"];

export function isActive({ recent_events, queue }: Row): boolean {
  return [recent_events, queue?.ready, queue?.running, queue?.dead_letters].some((amount) => Number(amount) > 0);
}

export function QueueTable({ rows, window, limit }: { rows: Row[]; window: string; limit?: number }): JSX.Element {
  const column = (
    title: string,
    of: (row: Row) => string | null | undefined,
    query: Record<string, string>,
    tone?: string,
    isUpperBound?: (row: Row) => boolean,
  ): Column<Row> => ({
    title,
    kind: "number",
    sortBy: (row) => Number(of(row) ?? 0),
    cell: (row) =>
      Number(of(row)) > 0 ? (
        <a href={link(`jobs/${row.topic}`, query)}>
          {isUpperBound?.(row) && "≤ "}
          <Count of={of(row)} tone={tone} />
        </a>
      ) : (
        <Count of={of(row)} />
      ),
  });
  return (
    <Table
      label="Queues"
      rows={rows}
      limit={limit}
      rowKey={(row) => row.topic}
      empty={<Empty icon={ListChecks} title="No queue matches" />}
      columns={[
        {
          title: "Queue",
          kind: "fill",
          sortBy: (row) => row.topic,
          cell: ({ topic, queue }) => (
            <>
              <a href={link(`jobs/${topic}`)}>{topic}</a> {Boolean(queue?.paused.length) && <Badge state="paused" />}
              {queue?.has_questions && <Badge state="questions" />}
            </>
          ),
        },
        column("Waiting", (row) => row.queue?.ready, { state: "waiting" }),
        column("Running", (row) => row.queue?.running, { state: "running" }),
        column("Scheduled", (row) => row.queue?.scheduled, { state: "scheduled" }),
        column("Dead letters", (row) => row.queue?.dead_letters, { tab: "dead-letters" }, "bad"),
        column(
          `Submitted in ${window}`,
          (row) => row.queue?.submitted ?? row.recent_events,
          { since: window },
          undefined,
          (row) => !row.queue?.submitted,
        ),
      ]}
    />
  );
}

/** Pauses those of `rows` that run, and resumes those that are paused. */
export function PauseQueues({ rows, isOne }: { rows: Row[]; isOne?: boolean }): JSX.Element {
  const can = useCan();
  const command = (action: "pause" | "resume", selected: Row[]): JSX.Element | false => {
    const [verb, first] = [action === "pause" ? "Pause" : "Resume", selected[0]?.topic];
    const what = selected.length === 1 && first ? first : counted(selected.length, "queue");
    const run = async (): Promise<void> => {
      for (const { topic, queue } of selected) {
        for (const group of action === "pause" ? [""] : (queue?.paused ?? []))
          await post("/queues/{topic}", { topic, action, group });
      }
      toast("good", `${verb}d ${what}.`);
    };
    const waiting = counted(
      sum(selected, (row) => row.queue?.ready),
      "waiting job",
    );
    const body = (
      <p>
        {action === "pause" ? (
          <>
            <strong>{waiting}</strong> and all new ones will be held until you resume. Running jobs can finish.
          </>
        ) : (
          <>
            <strong>{waiting}</strong> will be delivered.
          </>
        )}
      </p>
    );
    return (
      selected.length > 0 && (
        <Command
          icon={action === "pause" ? Pause : Play}
          run={() => ask({ title: `${verb} ${what}?`, confirm: verb, body, run })}
        >
          {verb} {isOne ? "queue" : counted(selected.length, "queue")}
        </Command>
      )
    );
  };
  const allowed = rows.filter((row) => can("admin", row.topic));
  return (
    <>
      {command(
        "resume",
        allowed.filter((row) => row.queue?.paused.length),
      )}
      {command(
        "pause",
        allowed.filter((row) => !row.queue?.paused.includes("") && !row.queue?.has_questions),
      )}
    </>
  );
}

export function Queues(): JSX.Element {
  const statistics = useGet("/statistics", { class: "jobs", window: "1h" });
  const rows = (statistics.data?.topics ?? [])
    .filter((row) => matchesName(row.topic))
    .sort((one, other) => one.topic.localeCompare(other.topic));
  return (
    <Page
      title="Jobs"
      about="Choose a queue to see its jobs and dead letters."
      actions={
        <>
          <NameFilter label="Filter queues" />
          <PauseQueues rows={rows} />
        </>
      }
    >
      <Card flush>
        <Loaded from={statistics}>
          {({ topics }) =>
            topics.length > 0 ? (
              <QueueTable rows={rows} window="1h" />
            ) : (
              <Empty icon={ListChecks} title="No queues yet">
                A topic whose name ends in .jobs is a queue: <code>arqon topic create demo.jobs</code>
              </Empty>
            )
          }
        </Loaded>
      </Card>
    </Page>
  );
}
