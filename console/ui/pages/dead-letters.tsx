import { CircleCheck, RotateCcw, Trash2 } from "lucide-preact";
import type { JSX } from "preact";
import { post } from "../api";
import { ask, Command, done } from "../components/commands";
import { Checkbox, type Values } from "../components/form";
import { Card } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table } from "../components/table";
import { Ago, inTopic, PositionLink } from "../components/values";
import { causeOf, counted } from "../format";
import { preview } from "../payload/bytes";
import { useGet } from "../polling";
import { current, linkWith } from "../router";
import { useCan } from "../session";

export function DeadLetters({ topic }: { topic: string }): JSX.Element {
  const { cursor } = current().query;
  const listed = useGet("/queues/{topic}/dead-letters", { topic, cursor });
  const canChange = useCan()("admin", topic);
  const isExclusive = listed.data?.exclusive;
  const commands = (amount: string, selection: { positions?: string[]; until?: string[] }): JSX.Element => {
    const [what, suffix] = [counted(amount, "dead letter"), selection.until ? " all…" : ""];
    const change =
      (action: "retry" | "drop") =>
      async ({ refire }: Values): Promise<void> => {
        const response = await post("/queues/{topic}/dead-letters", {
          topic,
          action,
          ...selection,
          refire: Boolean(refire),
        });
        done(`${action === "retry" ? "Retried" : "Dropped"} ${counted(response.changed, "dead letter")}.`, response);
      };
    const retry = (): void =>
      ask({
        title: `Retry ${what}?`,
        confirm: "Retry",
        body: (
          <>
            <p>Each goes back to {topic} as a new job, with all its attempts.</p>
            {isExclusive && <Checkbox name="refire">Refire the jobs that may have fired</Checkbox>}
          </>
        ),
        run: change("retry"),
      });
    const drop = (): void =>
      ask({
        title: `Drop ${what}?`,
        confirm: "Drop",
        tone: "danger",
        body: <p>A dropped dead letter can no longer be retried.</p>,
        run: change("drop"),
      });
    return (
      <>
        <Command icon={RotateCcw} run={selection.until || isExclusive ? retry : () => change("retry")({})}>
          Retry{suffix}
        </Command>
        <Command icon={Trash2} run={drop}>
          Drop{suffix}
        </Command>
      </>
    );
  };
  return (
    <Card flush>
      <Loaded from={listed}>
        {({ count, dead_letters, until, cursor: next }) =>
          count === "0" ? (
            <Empty icon={CircleCheck} title="No dead letters">
              A job that uses up its attempts waits here until it is retried or dropped.
            </Empty>
          ) : (
            <>
              <div class="toolbar">
                <span class="grow">{counted(count, "job")} used up all attempts</span>
                {canChange && commands(count, { until })}
              </div>
              <Table
                label="Dead letters"
                rows={dead_letters}
                rowKey={({ event }) => event.position}
                columns={[
                  {
                    title: "Job",
                    cell: ({ job, event }) => (
                      <PositionLink position={job ?? event.position}>{inTopic(job ?? event.position)}</PositionLink>
                    ),
                  },
                  {
                    title: "Last failure",
                    kind: "fill",
                    cell: ({ reason }) => (
                      <span class="text-bad" title={reason}>
                        {causeOf(reason)}
                      </span>
                    ),
                  },
                  { title: "Payload", cell: ({ event }) => <span class="clip mono long">{preview(event)}</span> },
                  { title: "Since", cell: ({ event }) => <Ago ms={event.time_ms} /> },
                  canChange && {
                    title: "Actions",
                    kind: "actions",
                    cell: ({ event }) => commands("1", { positions: [inTopic(event.position)] }),
                  },
                ]}
              />
              {(cursor ?? next) && (
                <footer>
                  <span>{cursor && <a href={linkWith({ cursor: undefined })}>First page</a>}</span>
                  {next && <a href={linkWith({ cursor: next })}>Next page</a>}
                </footer>
              )}
            </>
          )
        }
      </Loaded>
    </Card>
  );
}
