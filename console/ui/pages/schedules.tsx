import { CalendarClock, Pause, Play, Send, Trash2 } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count, PositionLink, topicLink } from "../components/values";
import { useGet } from "../polling";
import { go, link } from "../router";
import { useCan } from "../session";

function askToRun({ name, topic }: Schemas["Schedule"]): void {
  const run = async (): Promise<void> => {
    const response = await post("/schedules/{name}/run", { name });
    done(`Submitted ${response.position}.`, response);
    go(link(`jobs/${response.position}`));
  };
  const body = <p>This submits an extra job to {topic}, which may overlap the scheduled ones.</p>;
  ask({ title: `Run ${name} now?`, confirm: "Run", body, run });
}

function Commands({ schedule: { name, paused } }: { schedule: Schemas["Schedule"] }): JSX.Element {
  const change = (action: "pause" | "resume" | "delete", verb: string) => async (): Promise<void> =>
    done(`${verb} ${name}.`, await post("/schedules/{name}", { name, action }));
  const remove = (): void =>
    ask({
      title: `Delete ${name}?`,
      confirm: "Delete",
      tone: "danger",
      body: <p>Jobs that it has submitted are not affected.</p>,
      run: change("delete", "Deleted"),
    });
  return (
    <>
      {paused ? (
        <Command icon={Play} run={change("resume", "Resumed")}>
          Resume
        </Command>
      ) : (
        <Command icon={Pause} run={change("pause", "Paused")}>
          Pause
        </Command>
      )}
      <Command icon={Trash2} run={remove}>
        Delete
      </Command>
    </>
  );
}

export function Schedules(): JSX.Element {
  const can = useCan();
  return (
    <Page title="Schedules" about="A schedule submits a job at each time that its cron expression matches.">
      <Card flush>
        <Loaded from={useGet("/schedules", {})}>
          {({ schedules }) => (
            <Table
              label="Schedules"
              rows={schedules.flatMap(({ schedule, ...status }) => (schedule ? [{ schedule, ...status }] : []))}
              rowKey={({ schedule }) => schedule.name}
              empty={
                <Empty icon={CalendarClock} title="No schedules">
                  <code>arqon schedule set --help</code> shows how to create one.
                </Empty>
              }
              columns={[
                {
                  title: "Schedule",
                  kind: "fill",
                  cell: ({ schedule }) => (
                    <>
                      <strong>{schedule.name}</strong> <Badge state={schedule.paused ? "paused" : "active"} />
                    </>
                  ),
                },
                { title: "Queue", cell: ({ schedule }) => <a href={topicLink(schedule.topic)}>{schedule.topic}</a> },
                {
                  title: "When",
                  cell: ({ schedule }) => (
                    <>
                      <code>{schedule.cron}</code> <span class="muted">{schedule.zone || "UTC"}</span>
                    </>
                  ),
                },
                {
                  title: "Next",
                  cell: ({ schedule, next_ms: [next] }) => next && !schedule.paused && <Ago ms={next} />,
                },
                {
                  title: "Last job",
                  cell: ({ schedule, state }) =>
                    state?.job && (
                      <PositionLink position={`${schedule.topic}/0/${state.job}`}>
                        <Ago ms={state.job_time_ms} />
                      </PositionLink>
                    ),
                },
                { title: "Jobs", kind: "number", cell: ({ state }) => <Count of={state?.job_count} /> },
                {
                  title: "Skipped",
                  kind: "number",
                  cell: ({ state }) => (
                    <span title={state?.skip_reason}>
                      <Count of={state?.skipped_count} tone="warn" />
                    </span>
                  ),
                },
                {
                  title: "Actions",
                  kind: "actions",
                  cell: ({ schedule }) => (
                    <>
                      {can("publish", schedule.topic) && (
                        <Command icon={Send} run={() => askToRun(schedule)}>
                          Run now
                        </Command>
                      )}
                      {can("admin", schedule.topic) && <Commands schedule={schedule} />}
                    </>
                  ),
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
