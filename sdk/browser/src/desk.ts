import { decodeBatches } from "./batch.js";
import { asBusError, BusError } from "./error.js";
import type { BusEvent } from "./event.js";
import { FETCH_SIZE, NAMED_JOB_COUNT_MAX } from "./limits.js";
import type { Link } from "./link.js";

/** A Shield is asked to wait long only when no job came for a while: each one that comes takes another request. */
const WAIT_MS = 250;
const WAIT_MS_MAX = 10_000;

/** One partition of a results topic. */
export interface Source {
  topic: string;
  partition: number;
  topicId: Uint8Array;
  recoveries: number;
}

/** A job by its topic and the offset where it was published. Its partition has the number of that of the results. */
export interface Job {
  topic: string;
  /** By which causes name that topic, and no earlier one of its name. */
  topicIds: string[];
  offset: number;
}

/** What one look at the results has brought. */
interface Found {
  results: BusEvent[];
  /** Everything before it was looked at. */
  next: number;
  end: number;
}

interface Wanted extends Job {
  next: number;
  found: (result: BusEvent) => void;
  failed: (error: BusError) => void;
}

/** Reads one partition of results for all jobs that are waited for. */
export class Desk {
  private wanted: Wanted[] = [];
  /** Ends the wait of the present request. */
  private outgrown = new AbortController();
  private isRead = false;

  constructor(
    private readonly link: Link,
    private readonly source: Source,
  ) {}

  /** Waits for the result of a job among those from offset `next` on, until `signal` is aborted. */
  wait(job: Job, next: number, signal: AbortSignal): Promise<BusEvent> {
    return new Promise((found, failed) => {
      const wanted = { ...job, next, found, failed };
      this.wanted.push(wanted);
      const forget = (): void => {
        this.wanted = this.wanted.filter((other) => other !== wanted);
      };
      signal.addEventListener("abort", forget, { once: true });
      this.outgrown.abort();
      if (!this.isRead) void this.read();
    });
  }

  /** Looks for the result of a job from offset `next` to the present end. */
  async find(job: Job, next: number, signal: AbortSignal | undefined): Promise<BusEvent | undefined> {
    let end: number | undefined;
    for (;;) {
      // The first answer holds all that was acknowledged before it was asked for.
      const found = await this.look(next, [job.offset], 0, end === undefined, signal);
      const result = found.results.find((result) => isOf(result, job));
      end ??= found.end;
      if (result || found.next >= end || found.next <= next) return result;
      next = found.next;
    }
  }

  private async read(): Promise<void> {
    this.isRead = true;
    let [waitMs, patienceMs] = [0, WAIT_MS];
    // All that are published together go into one request.
    await Promise.resolve();
    while (this.wanted.length > 0) {
      this.outgrown = new AbortController();
      // What is there already is read whoever comes: else nobody would get anything while many do.
      const signal = waitMs > 0 ? this.outgrown.signal : undefined;
      const asked = this.wanted;
      const from = Math.min(...asked.map(({ next }) => next));
      const jobs = asked.length <= NAMED_JOB_COUNT_MAX ? asked.map(({ offset }) => offset) : [];
      try {
        const { results, next, end } = await this.look(from, jobs, waitMs, false, signal);
        if (waitMs > 0) patienceMs = Math.min(2 * patienceMs, WAIT_MS_MAX);
        waitMs = next >= end || next === from ? patienceMs : 0;
        for (const wanted of asked) {
          const result = results.find((result) => isOf(result, wanted));
          if (result) wanted.found(result);
          wanted.next = Math.max(wanted.next, next);
        }
        this.wanted = this.wanted.filter((wanted) => !results.some((result) => isOf(result, wanted)));
      } catch (error) {
        if (signal?.aborted) [waitMs, patienceMs] = [0, WAIT_MS];
        else this.fail(asBusError(error), from);
      }
    }
    this.isRead = false;
  }

  private fail(error: BusError, from: number): void {
    const { logStart } = error;
    if (logStart !== undefined && logStart > from) {
      // What was dropped meanwhile nobody will find.
      this.wanted.forEach((wanted) => (wanted.next = Math.max(wanted.next, logStart)));
      return;
    }
    const wanted = this.wanted;
    this.wanted = [];
    wanted.forEach(({ failed }) => {
      failed(error);
    });
  }

  private async look(
    offset: number,
    jobs: number[],
    waitMs: number,
    linearizable: boolean,
    signal: AbortSignal | undefined,
  ): Promise<Found> {
    const value = {
      ...this.source,
      offset,
      jobs: jobs.sort((one, other) => one - other),
      waitMs,
      linearizable,
      bytesMax: FETCH_SIZE,
    };
    const answer = await this.link.ask({ $case: "fetch", value }, "fetched", signal);
    const { topic, partition } = this.source;
    const batches = [...decodeBatches(answer.batches, topic, partition)];
    const results = batches.flatMap((batch) => batch.events());
    answer.taken();
    const next = Math.max(offset, answer.value.next, batches.at(-1)?.next ?? 0);
    return { results, next, end: answer.value.committed };
  }
}

/** Whether it is the result of a job, and not that of a replay of it. */
function isOf({ cause }: BusEvent, { topic, topicIds, offset }: Job): boolean {
  return cause?.replay === "" && cause.topic === topic && cause.offset === offset && topicIds.includes(cause.topicId);
}
