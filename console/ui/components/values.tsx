/** Small values that appear on many pages. */
import type { ComponentChildren, JSX } from "preact";
import type { Schemas } from "../api";
import { count, percent, relative, timestamp } from "../format";
import { link } from "../router";

const STATES_BY_TONE = {
  good: [
    "succeeded",
    "met",
    "production",
    "live",
    "ready",
    "allow",
    "active",
    "promoted",
    "equal",
    "enforced",
    "pass",
    "passed",
    "completed",
    "returned",
  ],
  info: ["running", "canary", "staging", "firing", "newly fixed", "allow with redaction"],
  warn: [
    "retrying",
    "paused",
    "draining",
    "expired",
    "changed",
    "quarantine",
    "not ready",
    "leaving",
    "missing",
    "inconclusive",
    "unjudgeable",
    "hotfix",
    "overridden",
    "interrupted",
  ],
  bad: [
    "failed",
    "dead",
    "dead-lettered",
    "violated",
    "stopped",
    "block",
    "unreachable",
    "newly failing",
    "unconfirmed",
    "fail",
    "rolled back",
    "refused",
    "raised",
  ],
};

export function toneOf(state: string): string {
  return Object.entries(STATES_BY_TONE).find(([, states]) => states.includes(state))?.[0] ?? "plain";
}

export function Badge({ state }: { state: string }): JSX.Element {
  const label = state.toLowerCase().replaceAll("_", " ");
  return <span class={`badge tone-${toneOf(label)}`}>{label}</span>;
}

export function Ago({ ms }: { ms: string | number }): JSX.Element {
  return <time title={timestamp(ms)}>{relative(ms)}</time>;
}

/** A count that recedes when it is zero or unknown. */
export function Count({ of, tone }: { of: string | number | null | undefined; tone?: string }): JSX.Element {
  return (
    <span class={!Number(of) ? "muted" : tone && `text-${tone}`}>
      {count(of ?? 0).replace(/^0$/, of === null || of === undefined ? "–" : "0")}
    </span>
  );
}

export function Meter({ share, label, tone = "info" }: { share: number; label: string; tone?: string }): JSX.Element {
  const bounded = Math.min(Math.max(share, 0), 1);
  return (
    <span
      class={`meter tone-${tone}`}
      role="progressbar"
      aria-label={label}
      aria-valuenow={Math.round(bounded * 100)}
      title={percent(share)}
    >
      <span style={{ width: `${bounded * 100}%` }} />
    </span>
  );
}

/** How much of a limit is used. */
export function Usage({
  used,
  limit,
  show,
  label,
}: {
  used: string;
  limit?: string;
  show: (amount: string) => string;
  label: string;
}): JSX.Element {
  const share = Number(limit) > 0 ? Number(used) / Number(limit) : 1;
  return (
    <div class="usage">
      <span>
        {show(used)} <span class="muted">{limit !== undefined && `of ${show(limit)}`}</span>
      </span>
      {limit !== undefined && (
        <Meter label={label} share={share} tone={share >= 1 ? "bad" : share >= 0.8 ? "warn" : "info"} />
      )}
    </div>
  );
}

export function JobProgress({ progress: { done, total, message } }: { progress: Schemas["Progress"] }): JSX.Element {
  return (
    <span class="row nowrap">
      {total !== "0" && <Meter label="Progress" share={Number(done) / Number(total)} />}
      <span class="clip">
        {[total === "0" ? done !== "0" && count(done) : `${count(done)} of ${count(total)}`, message]
          .filter(Boolean)
          .join(" · ")}
      </span>
    </span>
  );
}

/** The classes of the topics that have been loaded. For any other topic, the name decides. */
export const topicClasses = new Map<string, string>();

export function isQueue(topic: string): boolean {
  return topicClasses.has(topic) ? topicClasses.get(topic) === "jobs" : topic.endsWith(".jobs");
}

export function topicLink(topic: string): string {
  return link(`${isQueue(topic) ? "jobs" : "topics"}/${topic}`);
}

/** Links to an event, or to the job that it is. */
export function PositionLink({ position, children }: { position: string; children?: ComponentChildren }): JSX.Element {
  const isJob = isQueue(position.split("/")[0] ?? "");
  return (
    <a class="mono" href={link(`${isJob ? "jobs" : "topics"}/${position}`)}>
      {children ?? position}
    </a>
  );
}

/** A position without its topic. */
export function inTopic(position: string): string {
  return position.slice(position.indexOf("/") + 1);
}

/** The circuit, operator or group that wrote an event. */
export function producerOf(cause: Schemas["Cause"]): string {
  if (cause.circuit) return `circuit ${cause.circuit}, edge ${cause.edge}`;
  const operator = [cause.operator_id, cause.operator_version].filter(Boolean).join("@");
  const name =
    operator || (cause.group ? `group ${cause.group}` : cause.topic.endsWith(".dead") ? "a retry" : "the broker");
  return (
    name + (cause.replay_id && `, replay ${cause.replay_id}`) + (cause.attempt > 1 ? `, attempt ${cause.attempt}` : "")
  );
}

/** The expression that selects the jobs of a named sweep. */
export function sweepFilter(name: string): string {
  return `"arqonbus-sweep" in event.headers && event.headers["arqonbus-sweep"] == ${JSON.stringify(name)}`;
}
