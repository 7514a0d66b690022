import { GitCompareArrows, Play } from "lucide-preact";
import type { JSX } from "preact";
import { useContext, useState } from "preact/hooks";
import { get, post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Checkbox, Field, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count, Meter, topicLink } from "../components/values";
import { percent } from "../format";
import { useGet, useTask } from "../polling";
import { go, link } from "../router";
import { SessionContext, useCan } from "../session";

function nameOf({ app, operator_type, operator_id }: Schemas["OperatorRegistration"]): string {
  return app || (operator_type === "generic" ? operator_id : operator_type);
}

async function askToStart(mayReplay: (topic: string) => boolean): Promise<void> {
  const [{ topics }, listed] = await Promise.all([get("/topics", {}), get("/operators", {}).catch(() => undefined)]);
  const live =
    listed?.operators.flatMap(({ registration, live }) => (registration && live ? [registration] : [])) ?? [];
  const queues = topics
    .filter((row) => row.class === "jobs" && !row.has_questions && mayReplay(row.topic))
    .map((row) => row.topic);
  const operators = [...new Set(live.map((it) => `${nameOf(it)}@${it.version}`))].sort();
  const run = async ({ source = "", operator = "", allow_effects, ...rest }: Values): Promise<void> => {
    const started = await post("/replays", { ...rest, source, operator, allow_effects: Boolean(allow_effects) });
    done(`Started ${started.replay.name}.`, started);
    go(link(`replays/${started.replay.name}`));
  };
  const body = (
    <>
      <p>Past jobs run again on the version that you choose. Live jobs and their results are not affected.</p>
      <div class="fields">
        <Field
          name="source"
          label="Queue"
          required
          options={[["", "Choose…"], ...queues.map((topic): [string, string] => [topic, topic])]}
        />
        <Field name="operator" label="New version" required suggestions={operators} placeholder="name@version" />
      </div>
      <p class="muted small">
        {operators.length > 0
          ? `Running now: ${operators.slice(0, 12).join(", ")}`
          : "No operator is running. The replay will wait for a worker of that version."}
      </p>
      <div class="fields">
        <Field name="from" label="From" placeholder="the oldest job" hint="3d, a timestamp or an offset" />
        <Field name="to" label="To" placeholder="now" />
        <Field name="sample_percent" label="Sample, in %" placeholder="100" />
      </div>
      <details>
        <summary>More options</summary>
        <div class="stack">
          <Field name="filter" label="Only jobs that match" placeholder="data.width > 64" />
          <div class="fields">
            <Field name="name" label="Name" placeholder="generated" />
            <Field name="limit_jobs" label="Job limit" placeholder="none" />
            <Field name="rate" label="Jobs per second" placeholder="unlimited" />
          </div>
          <Field
            name="baseline"
            label="Baseline version"
            placeholder="none"
            hint="Also runs the jobs on this old version, and tests the new version against that noise."
          />
          <Checkbox name="allow_effects">Allow side effects, such as email, payments or hardware</Checkbox>
        </div>
      </details>
    </>
  );
  ask({ title: "Start a replay", confirm: "Start replay", body, run });
}

export function ReplayProgress({ replay: { completion } }: { replay: Schemas["ReplayStatus"] }): JSX.Element | null {
  if (completion === null) return null;
  return (
    <span class="row nowrap">
      <Meter label="Progress" share={completion} />
      {percent(completion)}
    </span>
  );
}

export function isPromoted({ id }: Schemas["ReplayStatus"], promotions: Schemas["Promotion"][]): boolean {
  return promotions.some((promotion) => promotion.replay === id);
}

/** A verdict takes a whole comparison, so the list fetches only those of the newest replays, up to this size. */
const VERDICT_COUNT_MAX = 20;
const VERDICT_JOB_COUNT_MAX = 10_000;

/** The verdicts without rules, by replay id. They are loaded one at a time. */
function useVerdicts(newestFirst: Schemas["ReplayStatus"][]): Record<string, string | undefined> {
  const [verdicts, setVerdicts] = useState<Record<string, string>>({});
  const awaitsBaseline = ({ name }: Schemas["ReplayStatus"]): boolean =>
    newestFirst.some(({ spec, ended_ms }) => !ended_ms && spec.baseline === name);
  const next = newestFirst
    .filter((it) => it.ended_ms && !it.spec.baseline && Number(it.jobs ?? Infinity) <= VERDICT_JOB_COUNT_MAX)
    .slice(0, VERDICT_COUNT_MAX)
    .find((it) => !verdicts[it.id] && !awaitsBaseline(it));
  useTask(next?.id ?? "", async (signal) => {
    if (!next) return;
    const compared = await get("/replays/{name}/comparison", { name: next.name }, signal).catch(() => undefined);
    if (!signal.aborted)
      setVerdicts((known) => ({ ...known, [next.id]: compared?.summary.verdict.decision ?? "unknown" }));
  });
  return verdicts;
}

export function Replays(): JSX.Element {
  const [listed, can, caller] = [useGet("/replays", {}, 2_000), useCan(), useContext(SessionContext)?.caller];
  const replays =
    listed.data?.replays.toSorted((one, other) => Number(other.created_ms) - Number(one.created_ms)) ?? [];
  const verdicts = useVerdicts(replays);
  const canStart = caller?.admin === true || caller?.permissions.some((permission) => permission.startsWith("admin:"));
  return (
    <Page
      title="Replays"
      about="Run past jobs through a new operator version, compare the results, and promote it."
      actions={
        canStart && (
          <Command icon={Play} tone="primary" run={() => askToStart((topic) => can("admin", topic))}>
            Start a replay
          </Command>
        )
      }
    >
      <Loaded from={listed}>
        {({ promotions }) => (
          <>
            <Card flush>
              <Table
                label="Replays"
                rows={replays}
                rowKey={(replay) => replay.id}
                empty={
                  <Empty icon={GitCompareArrows} title="No replays yet">
                    Run the new version of a worker beside the old one, with <code>--replays only</code>, and{" "}
                    <code>--replay-safe</code> if it has no side effects. Then start a replay here.
                  </Empty>
                }
                columns={[
                  {
                    title: "Replay",
                    kind: "fill",
                    cell: (replay) => (
                      <>
                        <a href={link(`replays/${replay.name}`)}>{replay.name}</a>{" "}
                        {isPromoted(replay, promotions) && <Badge state="promoted" />}
                      </>
                    ),
                  },
                  { title: "Queue", cell: ({ spec }) => <a href={topicLink(spec.source)}>{spec.source}</a> },
                  {
                    title: "Version",
                    cell: ({ operator, spec }) => (spec.pipeline ? `${operator}, pipeline` : operator),
                  },
                  { title: "State", cell: (replay) => <Badge state={replay.phase} /> },
                  {
                    title: "Verdict without rules",
                    cell: ({ id, name, spec }) =>
                      verdicts[id] ? (
                        <Badge state={verdicts[id]} />
                      ) : (
                        !spec.baseline && <a href={link(`replays/${name}`)}>Compare</a>
                      ),
                  },
                  { title: "Progress", cell: (replay) => <ReplayProgress replay={replay} /> },
                  { title: "Jobs", kind: "number", cell: (replay) => <Count of={replay.jobs} /> },
                  { title: "Started", cell: (replay) => <Ago ms={replay.created_ms} /> },
                ]}
              />
            </Card>
            {promotions.length > 0 && (
              <Card title="Promotions" flush>
                <Table
                  label="Promotions"
                  rows={promotions.toReversed()}
                  rowKey={(row) => `${row.topic} ${row.operator_type}@${row.version} ${row.time_ms}`}
                  columns={[
                    { title: "Queue", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
                    {
                      title: "Change",
                      kind: "fill",
                      cell: ({ operator_type, version, retires }) =>
                        `${operator_type}@${version} ${retires.length > 0 ? `replaced version ${retires.join(", ")}` : "went live"}`,
                    },
                    {
                      title: "Evidence",
                      cell: ({ replay }) =>
                        replay ? (
                          <a href={link(`replays/${replay.replace(/@\d+$/, "")}`)}>{replay}</a>
                        ) : (
                          <span class="muted">No replay</span>
                        ),
                    },
                    { title: "Promoted", cell: (row) => <Ago ms={row.time_ms} /> },
                  ]}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
