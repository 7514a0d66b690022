import { invalid } from "./error.js";

/** Job options (see docs/guides/queues.md). */
export interface JobOptions {
  /** Idempotency key: submitting the same id again does not create a second job. */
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

/** Tested against `proto/job-options.json`. A cluster with an older format would ignore the header. @internal */
export const JOB_OPTIONS: Record<keyof JobOptions, { header: string; format: number }> = {
  delayMs: { header: "arqonbus-delay-ms", format: 4 },
  dueMs: { header: "arqonbus-due-ms", format: 4 },
  timeToLiveMs: { header: "arqonbus-ttl-ms", format: 4 },
  expiresMs: { header: "arqonbus-expires-ms", format: 4 },
  priority: { header: "arqonbus-priority", format: 4 },
  id: { header: "arqonbus-job-id", format: 4 },
  inOrder: { header: "arqonbus-in-order", format: 4 },
  needs: { header: "arqonbus-needs", format: 10 },
  fairnessKey: { header: "arqonbus-fairness-key", format: 10 },
};

/** @internal */
export function jobHeaders(options: JobOptions): Record<string, string> {
  const { inOrder, needs = [] } = options;
  if ([needs].flat().includes("")) throw invalid("needs", "has an empty label");
  const values = { ...options, inOrder: inOrder ? "key" : undefined, needs: String(needs) || undefined };
  const headers: Record<string, string> = {};
  for (const [name, { header }] of Object.entries(JOB_OPTIONS)) {
    const value = values[name as keyof JobOptions];
    if (value !== undefined) headers[header] = String(value);
  }
  return headers;
}

/** The cluster format that a job with these headers needs. @internal */
export function formatOf(headers: Record<string, string>): number {
  return Math.max(...Object.values(JOB_OPTIONS).map(({ header, format }) => (header in headers ? format : 0)));
}
