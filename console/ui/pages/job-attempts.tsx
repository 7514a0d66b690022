/** The attempts of a job, with their logs. */
import type { JSX } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { get, type Position, type Schemas } from "../api";
import { Card } from "../components/layout";
import { Loaded } from "../components/states";
import { Badge, JobProgress } from "../components/values";
import { timestamp } from "../format";
import { useLoad } from "../polling";

interface Attempt {
  group: string;
  attempt: number;
  worker?: string;
  timeMs?: string;
  log: string;
  isFull?: boolean;
}

interface Log {
  attempts: Map<string, Attempt>;
  cursor: string;
  /** The time until the next request. */
  delayMs: number;
  warnings: string[];
}

const ATTEMPT_COUNT_MAX = 20;
/** Only the end of a longer log is kept. */
const LOG_SIZE_MAX = 256 << 10;
// eslint-disable-next-line no-control-regex -- terminal colour codes
const ESCAPES = /\x1b\[[\d;?]*[a-zA-Z]/g;

async function readMore(log: Log, job: Position, replay: string | undefined, signal: AbortSignal): Promise<Log> {
  const page = await get(
    "/queues/{topic}/jobs/{partition}/{offset}/log",
    { ...job, replay, cursor: log.cursor },
    signal,
  );
  for (const { group, attempt, worker, time_ms, ...report } of page.reports) {
    const key = `${group}/${attempt}`;
    const known = log.attempts.get(key) ?? { group, attempt, worker, timeMs: time_ms, log: "" };
    log.attempts.set(key, {
      ...known,
      log: (known.log + report.log).slice(-LOG_SIZE_MAX),
      isFull: known.isFull ?? (report.log_full || undefined),
    });
  }
  for (const key of [...log.attempts.keys()].slice(0, -ATTEMPT_COUNT_MAX)) log.attempts.delete(key);
  return { ...Object.assign(log, { cursor: page.cursor, delayMs: page.ended ? Infinity : page.at_end ? 1_000 : 0 }) };
}

/** Shows text as a terminal would, and follows its end unless the user has scrolled up. */
function LogText({ text }: { text: string }): JSX.Element {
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
      {text.length === LOG_SIZE_MAX && "[Earlier output is not shown. `arqon job logs` prints all of it.]\n"}
      {lines.join("\n")}
    </pre>
  );
}

function useLog(job: Position, replay?: string) {
  const log = useRef<Log>({ attempts: new Map(), cursor: "0", delayMs: 0, warnings: [] }).current;
  return useLoad(
    "log",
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

export function Attempts({ at, job }: { at: Position; job: Schemas["Job"] }): JSX.Element {
  const log = useLog(at);
  const attempts = new Map(log.data?.attempts);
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
  const row = ({ group, attempt, worker, timeMs, log, isFull }: Attempt): JSX.Element => {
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
      <details key={`${group}/${attempt}`} open={isLast} class="attempt">
        <summary>
          <strong>Attempt {attempt}</strong>
          <Badge state={state} />
          <span class="muted grow clip">
            {[worker, hasGroups && `group ${group}`, timeMs && timestamp(timeMs).slice(0, 19)]
              .filter(Boolean)
              .join(" · ")}
          </span>
        </summary>
        <div class="stack">
          {state === "running" && status?.progress && <JobProgress progress={status.progress} />}
          {log ? <LogText text={log} /> : <p class="muted">No log output.</p>}
          {isFull && <p class="muted">The log reached its limit; later output was dropped.</p>}
        </div>
      </details>
    );
  };
  return (
    <Card title="Attempts and logs" flush>
      <Loaded from={log}>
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
    </Card>
  );
}
