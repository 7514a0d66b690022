/** The jobs of one queue. */
import { Ban, ListChecks, RotateCcw } from "lucide-preact";
import type { JSX } from "preact";
import { get, post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { applyFilters, Checkbox, Field, Filters, type Values } from "../components/form";
import { Card, Page, Tabs } from "../components/layout";
import { Publish } from "../components/publish";
import { Empty, Loaded, Notice } from "../components/states";
import { PagesFooter, Table } from "../components/table";
import { Ago, Badge, inTopic, JobProgress, PositionLink } from "../components/values";
import { causeOf, count, counted, duration } from "../format";
import { keyOf, preview } from "../payload/bytes";
import { useGet, usePages } from "../polling";
import { current, link, linkWith } from "../router";
import { useCan } from "../session";
import { DeadLetters } from "./dead-letters";
import { finalState } from "./job-pipeline";
import { OpenQuestions } from "./questions";
import { PauseQueues } from "./queues";

type Filter = Pick<Schemas["Selection"], "state" | "id" | "key" | "worker" | "since" | "where" | "pipeline">;

const PREVIEW_SIZE = 128;
const STATES: [string, string][] = [
  ["", "All"],
  ["open", "Open"],
  ["waiting", "Waiting"],
  ["scheduled", "Scheduled"],
  ["running", "Running"],
  ["retrying", "Retrying"],
  ["succeeded", "Succeeded"],
  ["failed,dead", "Failed"],
  ["cancelled", "Cancelled"],
  ["expired", "Expired"],
];

/** Counts the jobs that match, and asks before it changes them. */
async function changeMatching(action: "retry" | "cancel", topic: string, filter: Filter): Promise<void> {
  const [path, isRetry] = [`/queues/{topic}/jobs/${action}` as const, action === "retry"];
  const { matched, until, warnings, may_have_fired: fired = 0 } = await post(path, { topic, ...filter });
  const what = counted(matched, isRetry ? "failed job" : "open job");
  const verb = isRetry ? "Retry" : "Cancel";
  const run = async ({ reason, refire }: Values): Promise<void> => {
    const response = await post(path, { topic, ...filter, until, reason, refire: Boolean(refire), confirm: true });
    const others = response.matched - response.changed;
    done(
      `${isRetry ? "Retried" : "Cancelled"} ${counted(response.changed, "job")}${others > 0 ? `; ${count(others)} had already ${isRetry ? "been retried" : "ended"}` : ""}.`,
      response,
    );
  };
  const conditions = Object.entries({ ...filter, pipeline: false }).flatMap(([name, value]) =>
    value ? [`${name}: ${String(value)}`] : [],
  );
  const body = (
    <>
      <p>
        <strong>{what}</strong> in {topic}
        {conditions.length > 0 && (
          <>
            {" "}
            with <code>{conditions.join(", ")}</code>
          </>
        )}
        .{" "}
        {isRetry &&
          String(filter.state) === "failed" &&
          `Dead letters are left out: retrying them needs admin:${topic}. `}
        {matched > 0 && (isRetry ? "Each runs again as a new job." : "This cannot be undone.")}{" "}
        {matched > 0 && isRetry && "A pipeline resumes at its failed jobs, which may be in other queues."}
        {!isRetry &&
          (filter.pipeline
            ? "The jobs that they have handed over to are cancelled too."
            : "To include jobs that have handed over, cancel from the Open tab.")}
      </p>
      {warnings.map((warning) => (
        <Notice severity="warn">{warning}</Notice>
      ))}
      {fired > 0 && (
        <Checkbox name="refire" required={matched === 0}>
          Also refire {counted(fired, "job")} that may have fired
        </Checkbox>
      )}
      {!isRetry && matched > 0 && (
        <Field name="reason" label="Reason" placeholder="optional; stored in each job's result" />
      )}
    </>
  );
  ask({
    title: fired > 0 ? "Retry failed jobs?" : matched > 0 ? `${verb} ${what}?` : `Nothing to ${action}`,
    confirm: fired > 0 ? verb : matched > 0 ? `${verb} ${counted(matched, "job")}` : undefined,
    tone: isRetry ? "primary" : "danger",
    body,
    run,
  });
}

export function LastStep({
  pipeline: { last_step: step, step_count, reason },
}: {
  pipeline: Schemas["PipelineSummary"];
}): JSX.Element {
  return (
    <>
      {step && (
        <>
          Step {count(step_count)}: <PositionLink position={step.position} />{" "}
        </>
      )}
      <span class={reason ? "muted" : "text-bad"}>{reason ?? causeOf(step?.error ?? "")}</span>
    </>
  );
}

export function JobTable({
  rows,
  showsTopic,
  empty,
}: {
  rows: Schemas["JobRow"][];
  showsTopic?: boolean;
  empty: JSX.Element;
}): JSX.Element {
  const has = (value: (job: Schemas["JobRow"]) => unknown): boolean => rows.some(value);
  return (
    <Table
      label="Jobs"
      rows={rows}
      limit={Infinity}
      rowKey={(job) => job.position}
      empty={empty}
      columns={[
        {
          title: "Job",
          cell: ({ position }) => (
            <PositionLink position={position}>{showsTopic ? position : inTopic(position)}</PositionLink>
          ),
        },
        {
          title: "State",
          cell: (job) =>
            job.retried_as ? (
              <>
                <Badge state="retried" /> as{" "}
                <PositionLink position={job.retried_as}>{inTopic(job.retried_as)}</PositionLink>
              </>
            ) : (
              <Badge state={job.pipeline ? finalState(job.pipeline) : job.state} />
            ),
        },
        has((job) => job.id) && {
          title: "Id",
          cell: (job) => (
            <span class="clip short" title={job.id ?? ""}>
              {job.id}
            </span>
          ),
        },
        has(keyOf) && { title: "Key", cell: (job) => <span class="clip short">{keyOf(job)}</span> },
        {
          title: "Input and result",
          kind: "fill",
          cell: ({ input, error, result, progress, pipeline }) => (
            <>
              {input && <span class="clip mono muted">{preview(input)}</span>}
              {error && !pipeline && (
                <span class="text-bad" title={error}>
                  {causeOf(error)}
                </span>
              )}
              {pipeline && <LastStep pipeline={pipeline} />}
              {!error && !pipeline && result && <span class="mono">{preview(result)}</span>}
              {!error && !result && progress && <JobProgress progress={progress} />}
            </>
          ),
        },
        has((job) => job.worker) && {
          title: "Worker",
          cell: (job) => (
            <span class="clip short" title={job.worker ?? ""}>
              {job.worker}
            </span>
          ),
        },
        { title: "Attempts", kind: "number", cell: (job) => job.attempt || "" },
        { title: "Took", kind: "number", cell: (job) => job.run_us && duration(Number(job.run_us) / 1_000) },
        { title: "Submitted", cell: (job) => <Ago ms={job.time_ms} /> },
      ]}
    />
  );
}

function Jobs({ topic }: { topic: string }): JSX.Element {
  const { state = "", id, key, worker, since, where } = current().query;
  const filter: Filter = { state: state ? [state] : undefined, id, key, worker, since, where };
  // These tabs list the jobs that occupy this queue. The others go by the last step of a pipeline.
  const pipeline = !/waiting|scheduled|running|retrying/.test(state);
  const pages = usePages(
    JSON.stringify(filter),
    async (cursor, signal) => {
      const page = await get(
        "/queues/{topic}/jobs",
        { topic, ...filter, pipeline, cursor, payload_size: PREVIEW_SIZE },
        signal,
      );
      // A retry that has failed too is listed itself.
      return { ...page, rows: page.jobs.filter((job) => !job.retried_as || !/failed|dead/.test(state)) };
    },
    2_000,
  );
  const can = useCan();
  const canChange = can("publish", topic);
  // Retrying dead letters needs more permission.
  const retried = can("admin", topic) ? filter : { state: ["failed"] };
  const isFiltered = Object.values(filter).some(Boolean);
  const empty = pages.data?.cursor ? (
    <></>
  ) : (
    <Empty icon={ListChecks} title={isFiltered ? "No job matches" : "No jobs yet"}>
      {worker && !state
        ? "A worker matches the jobs that it is running. To see those that it has finished, choose Succeeded or Failed."
        : !isFiltered && (
            <>
              Jobs appear here as they are submitted, for example with <code>arqon publish {topic}</code>.
            </>
          )}
    </Empty>
  );
  return (
    <Card flush>
      <div class="toolbar">
        <Tabs kind="segments" label="State" selected={state} tabs={STATES} href={(state) => linkWith({ state })} />
        <span class="grow" />
        {canChange && /^$|failed|dead/.test(state) && (
          <Command
            icon={RotateCcw}
            run={() => changeMatching("retry", topic, { ...retried, ...applyFilters(), pipeline })}
          >
            Retry failed…
          </Command>
        )}
        {canChange && /^$|open|waiting|scheduled|running|retrying/.test(state) && (
          <Command icon={Ban} run={() => changeMatching("cancel", topic, { ...filter, ...applyFilters(), pipeline })}>
            Cancel {state || "open"}…
          </Command>
        )}
      </div>
      <Filters
        fields={[
          { name: "id", label: "Job id" },
          { name: "key", label: "Key" },
          { name: "worker", label: "Worker" },
          { name: "since", label: "Since", placeholder: "2h" },
          { name: "where", label: "Expression", placeholder: 'data.model == "small"', wide: true },
        ]}
      />
      <Loaded from={pages}>{({ rows }) => <JobTable rows={rows} empty={empty} />}</Loaded>
      <PagesFooter pages={pages} />
    </Card>
  );
}

export function Queue({ topic }: { topic: string }): JSX.Element {
  const rows = useGet("/statistics", { topic: [topic] }, 2_000).data?.topics ?? [];
  const [queue, tab] = [rows[0]?.queue, current().query.tab ?? ""];
  const paused = queue?.paused.filter(Boolean) ?? [];
  return (
    <Page
      title={topic}
      trail={[["Jobs", "jobs"]]}
      badge={
        Boolean(queue?.paused.length) && (
          <Badge state={queue?.paused.includes("") ? "paused" : `paused for ${paused.join(", ")}`} />
        )
      }
      about={
        queue?.has_questions
          ? counted(queue.ready, "open question")
          : queue
            ? `${count(queue.ready)} waiting, ${count(queue.running)} running, ${count(queue.scheduled)} scheduled`
            : "\u00a0"
      }
      actions={
        <>
          <a href={link(`topics/${topic}`)}>View as topic</a>
          <PauseQueues rows={rows} isOne />
          {queue && <Publish topic={topic} />}
        </>
      }
    >
      <Tabs
        label="Queue"
        selected={tab}
        href={(tab) => link(`jobs/${topic}`, { tab })}
        tabs={
          queue?.has_questions
            ? [
                ["", "Open questions"],
                ["all", "All questions"],
              ]
            : [
                ["", "Jobs"],
                [
                  "dead-letters",
                  <>
                    Dead letters{" "}
                    {Number(queue?.dead_letters) > 0 && (
                      <span class="badge tone-bad">{count(queue?.dead_letters ?? 0)}</span>
                    )}
                  </>,
                ],
              ]
        }
      />
      {tab === "dead-letters" ? (
        <DeadLetters topic={topic} />
      ) : queue?.has_questions && !tab ? (
        <OpenQuestions topic={topic} />
      ) : (
        <Jobs topic={topic} />
      )}
    </Page>
  );
}
