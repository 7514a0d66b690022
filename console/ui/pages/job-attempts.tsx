/** The attempts of a job and of its later steps, with their logs and items. */
import type { JSX } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { get, type Position, type Schemas } from "../api";
import { Card } from "../components/layout";
import { Loaded } from "../components/states";
import { Badge, JobProgress, PositionLink } from "../components/values";
import { follow, type JobEvent } from "../events";
import { count, timestamp } from "../format";
import { useLoad, useTask, type Loading } from "../polling";

interface Attempt {
  group: string;
  attempt: number;
  worker?: string;
  timeMs?: string;
  log: string;
  isFull?: boolean;
  progress?: Schemas["Progress"];
}

interface Step {
  attempts: Map<string, Attempt>;
  /** A line of JSON for each. */
  items: string;
  itemCount: number;
}

interface Output {
  /** By position, in the order of the pipeline. */
  steps: Map<string, Step>;
  hasEnded: boolean;
  warnings: string[];
}

interface Log {
  attempts: Map<string, Attempt>;
  cursor: string;
  /** The time until the next request. */
  delayMs: number;
  warnings: string[];
}

const ATTEMPT_COUNT_MAX = 20;
const LATER_STEP_COUNT_MAX = 20;
/** Only the end of a longer log is kept. */
const LOG_SIZE_MAX = 256 << 10;
// eslint-disable-next-line no-control-regex -- terminal colour codes
const ESCAPES = /\x1b\[[\d;?]*[a-zA-Z]/g;

function addReport(
  attempts: Map<string, Attempt>,
  { group, attempt, worker, time_ms }: Omit<Schemas["OfAttempt"], "job">,
  { log = "", isFull, progress }: Partial<Attempt>,
): void {
  const key = `${group}/${attempt}`;
  const known = attempts.get(key) ?? { group, attempt, worker, timeMs: time_ms, log: "" };
  attempts.set(key, {
    ...known,
    log: (known.log + log).slice(-LOG_SIZE_MAX),
    isFull: known.isFull === true || isFull,
    progress: progress ?? known.progress,
  });
  for (const key of [...attempts.keys()].slice(0, -ATTEMPT_COUNT_MAX)) attempts.delete(key);
}

function addEvent(output: Output, { name, data, text }: JobEvent): void {
  if (name === "failure") return;
  const step = output.steps.get(data.job) ?? { attempts: new Map<string, Attempt>(), items: "", itemCount: 0 };
  output.steps.set(data.job, step);
  switch (name) {
    case "job":
      for (const position of [...output.steps.keys()].slice(1, -LATER_STEP_COUNT_MAX)) output.steps.delete(position);
      break;
    case "log": {
      addReport(step.attempts, data, { log: data.text, isFull: data.full });
      return;
    }
    case "progress": {
      addReport(step.attempts, data, { progress: data });
      return;
    }
    case "item":
      step.items = `${step.items}${text.slice(0, -1).replace(/^.*?"item":/, "")}\n`.slice(-LOG_SIZE_MAX);
      step.itemCount++;
      break;
    case "restart":
      Object.assign(step, { items: "", itemCount: 0 });
      break;
    case "end":
      output.hasEnded = true;
  }
}

/** Follows the job's events. It starts again if a retry has given the pipeline another `lastStep` since its end. */
function useOutput(job: Position, lastStep = ""): Loading<Output> {
  const [state, setState] = useState<Loading<Output>>({});
  const [retriedStep, setRetriedStep] = useState("");
  const isOutdated = lastStep !== "" && state.data?.hasEnded === true && !state.data.steps.has(lastStep);
  useEffect(() => {
    if (isOutdated) setRetriedStep(lastStep);
  }, [isOutdated, lastStep]);
  useTask(retriedStep, (signal) => {
    const output: Output = { steps: new Map(), hasEnded: false, warnings: [] };
    return follow(job, signal, (events, error) => {
      for (const event of events) addEvent(output, event);
      setState({ data: output.steps.size > 0 ? output : undefined, error });
    });
  });
  return state;
}

async function readMore(log: Log, job: Position, replay: string | undefined, signal: AbortSignal): Promise<Log> {
  const page = await get(
    "/queues/{topic}/jobs/{partition}/{offset}/log",
    { ...job, replay, cursor: log.cursor },
    signal,
  );
  for (const report of page.reports) addReport(log.attempts, report, { log: report.log, isFull: report.log_full });
  return { ...Object.assign(log, { cursor: page.cursor, delayMs: page.ended ? Infinity : page.at_end ? 1_000 : 0 }) };
}

/** Shows text as a terminal would, and follows its end unless the user has scrolled up. */
function LogText({
  text,
  whole = "`arqon job logs` prints all of it.",
}: {
  text: string;
  whole?: string;
}): JSX.Element {
  const [element, isAtEnd] = [useRef<HTMLPreElement>(null), useRef(true)];
  useLayoutEffect(() => {
    if (element.current && isAtEnd.current) element.current.scrollTop = element.current.scrollHeight;
  }, [text]);
  const lines = text
    .replace(ESCAPES, "")
    .split(/\r?\n/)
    .map((line) => line.split("\r").findLast(Boolean) ?? "");
  return (
    <pre
      class="code log"
      tabIndex={0}
      ref={element}
      onScroll={({ currentTarget: log }) =>
        (isAtEnd.current = log.scrollHeight - log.scrollTop - log.clientHeight < 20)
      }
    >
      {text.length === LOG_SIZE_MAX && `[Earlier output is not shown. ${whole}]\n`}
      {lines.join("\n")}
    </pre>
  );
}

/** Polls for a log that the event stream does not offer. */
function useLog(job: Position, replay?: string, isNeeded = true) {
  const log = useRef<Log>({ attempts: new Map(), cursor: "0", delayMs: 0, warnings: [] }).current;
  return useLoad(
    isNeeded ? "log" : null,
    (signal) => readMore(log, job, replay, signal),
    ({ delayMs }) => delayMs,
  );
}

/** The log of a job's last attempt in a replay. */
export function ReplayLog({ job, replay }: { job: Position; replay: string }): JSX.Element | null {
  const text = [...(useLog(job, replay).data?.attempts.values() ?? [])].at(-1)?.log;
  return text ? <LogText text={text} /> : null;
}

/** Without its result, a job may have ended in any way. */
export function stateOf({ state, pipeline }: Schemas["Job"]): string {
  if (pipeline) return "handed over";
  return state === "done" ? "ended, outcome unknown" : state;
}

function AttemptRow({
  attempt: { group, attempt, worker, timeMs, log, isFull, progress },
  state,
  isOpen,
  showsGroup,
}: {
  attempt: Attempt;
  state?: string;
  isOpen: boolean;
  showsGroup?: boolean;
}): JSX.Element {
  return (
    <details open={isOpen} class="attempt">
      <summary>
        <strong>Attempt {attempt}</strong>
        {state && <Badge state={state} />}
        <span class="muted grow clip">
          {[worker, showsGroup && `group ${group}`, timeMs && timestamp(timeMs).slice(0, 19)]
            .filter(Boolean)
            .join(" · ")}
        </span>
      </summary>
      <div class="stack">
        {state === "running" && progress && <JobProgress progress={progress} />}
        {log ? <LogText text={log} /> : <p class="muted">No log output.</p>}
        {isFull && <p class="muted">The log reached its limit; later output was dropped.</p>}
      </div>
    </details>
  );
}

function Items({ step }: { step?: Step }): JSX.Element | null {
  if (!step?.itemCount) return null;
  return (
    <div class="attempt stack items">
      <strong>Items: {count(step.itemCount)}</strong>
      <LogText text={step.items} whole="The job's result has all items." />
    </div>
  );
}

/** `state` is that of its latest attempt, if it is known. */
function LaterStep({ position, step, state }: { position: string; step: Step; state?: string }): JSX.Element | null {
  if (step.attempts.size === 0 && step.itemCount === 0) return null;
  return (
    <Card title="Later job" aside={<PositionLink position={position} />} flush>
      {[...step.attempts].toReversed().map(([key, attempt], index) => (
        <AttemptRow key={key} attempt={attempt} state={index === 0 ? state : undefined} isOpen={index === 0} />
      ))}
      <Items step={step} />
    </Card>
  );
}

export function Attempts({ at, job }: { at: Position; job: Schemas["Job"] }): JSX.Element {
  const lastStep = job.pipeline?.last_step;
  const output = useOutput(at, lastStep?.position);
  // The events need permission to read the results, and the log does not.
  const isRefused = output.error?.status === 403;
  const log = useLog(at, undefined, isRefused);
  const [[, own] = [], ...later] = output.data?.steps ?? [];
  const attempts = new Map(own?.attempts ?? log.data?.attempts);
  const groups = job.status?.groups ?? [];
  const cause = (job.handover ?? job.result)?.cause;
  // An attempt that logged nothing is known only from the job's state or its result.
  for (const { group, attempt, worker } of [...groups, ...(cause ? [{ ...cause, worker: cause.operator_id }] : [])]) {
    for (let number = Math.max(attempt - ATTEMPT_COUNT_MAX, 0) + 1; number <= attempt; number++) {
      if (!attempts.has(`${group}/${number}`))
        attempts.set(`${group}/${number}`, {
          group,
          attempt: number,
          log: "",
          worker: number === attempt ? worker : undefined,
        });
    }
  }
  const all = [...attempts.values()].sort(
    (one, other) => one.group.localeCompare(other.group) || other.attempt - one.attempt,
  );
  const hasGroups = all.some(({ group }) => group !== all[0]?.group);
  const row = (one: Attempt): JSX.Element => {
    const { group, attempt } = one;
    const status = groups.find((other) => other.group === group);
    const isLast = all.find((other) => other.group === group)?.attempt === attempt;
    const state =
      !isLast || status?.state === "JOB_STATE_RETRYING"
        ? "failed"
        : status?.state === "JOB_STATE_RUNNING"
          ? "running"
          : cause && cause.group !== group && cause.group
            ? "ended"
            : stateOf(job);
    return (
      <AttemptRow
        key={`${group}/${attempt}`}
        attempt={{ ...one, progress: one.progress ?? status?.progress }}
        state={state}
        isOpen={isLast}
        showsGroup={hasGroups}
      />
    );
  };
  return (
    <>
      <Card title="Attempts and logs" flush>
        <Loaded<{ warnings: string[] }> from={isRefused ? log : output}>
          {() =>
            all.length > 0 ? (
              all.map(row)
            ) : (
              <p class="card-body muted">
                {job.ended && !job.result ? "No attempt has logged anything." : "No worker has started this job."}
              </p>
            )
          }
        </Loaded>
        <Items step={own} />
      </Card>
      {later.map(([position, step]) => (
        <LaterStep
          key={position}
          position={position}
          step={step}
          state={position === lastStep?.position ? lastStep.state : undefined}
        />
      ))}
    </>
  );
}
