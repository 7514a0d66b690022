import { invalid } from "./error.js";

/** Job options (see docs/guides/queues.md). */
export interface JobOptions {
  /** Idempotency key: the same id and payload create no second job, and another payload is refused. */
  id?: string;
  /** From -9 to 9. Higher priorities are delivered first. */
  priority?: number;
  /** The job is not delivered until this delay has passed. */
  delayMs?: number;
  /** The job is not delivered before this time, in ms since the Unix epoch. */
  dueMs?: number;
  /** The job expires if no worker starts it within this time. */
  timeToLiveMs?: number;
  /** The job expires if no worker starts it before this time, in ms since the Unix epoch. */
  expiresMs?: number;
  /** The job runs after the earlier `inOrder` jobs with the same `key`. */
  inOrder?: boolean;
  /** Labels that its worker must have, such as `gpu`. */
  needs?: readonly string[];
  /** Jobs with different fairness keys take turns. */
  fairnessKey?: string;
}

/** Tested against `proto/job-options.json`. @internal */
export const JOB_HEADERS: Record<keyof JobOptions, string> = {
  delayMs: "arqonbus-delay-ms",
  dueMs: "arqonbus-due-ms",
  timeToLiveMs: "arqonbus-ttl-ms",
  expiresMs: "arqonbus-expires-ms",
  priority: "arqonbus-priority",
  id: "arqonbus-job-id",
  inOrder: "arqonbus-in-order",
  needs: "arqonbus-needs",
  fairnessKey: "arqonbus-fairness-key",
};

/** @internal */
export function jobHeaders(options: JobOptions): Record<string, string> {
  const { inOrder, needs = [] } = options;
  if ([needs].flat().includes("")) throw invalid("needs", "has an empty label");
  const now = Date.now();
  const due = Math.max(now + (options.delayMs ?? 0), options.dueMs ?? 0);
  const expiry = Math.min(now + (options.timeToLiveMs ?? Infinity), options.expiresMs ?? Infinity);
  if (due > now && expiry <= due) {
    const field = expiry === options.expiresMs ? "expiresMs" : "timeToLiveMs";
    throw invalid(field, "ends before the job is due, so it would never run; it must exceed the delay");
  }
  const values = { ...options, inOrder: inOrder ? "key" : undefined, needs: String(needs) || undefined };
  const headers: Record<string, string> = {};
  for (const [name, header] of Object.entries(JOB_HEADERS)) {
    const value = values[name as keyof JobOptions];
    if (value !== undefined) headers[header] = String(value);
  }
  return headers;
}
