import { decodeBatches } from "./batch.js";
import { asBusError, BusError } from "./error.js";
import type { BusEvent } from "./event.js";
import { FETCH_SIZE, FILTERED_JOB_COUNT_MAX } from "./limits.js";
import type { Link } from "./link.js";

/** The long poll starts short and grows while no waiter is added, because each new waiter costs another request. */
const WAIT_MS = 250;
const WAIT_MS_MAX = 10_000;

/** One partition of a results topic. */
export interface Source {
  topic: string;
  partition: number;
  topicId: Uint8Array;
  recoveries: number;
}

/** A job's topic and original offset. Its partition number is that of the results partition. */
export interface Job {
  topic: string;
  /** The ids by which a result's cause refers to this topic, and not to an earlier one with the same name. */
  topicIds: string[];
  offset: number;
}

/** The decoded response to one fetch. */
interface Found {
  results: BusEvent[];
  /** Everything before this offset has been scanned. */
  next: number;
  end: number;
}

interface Waiter extends Job {
  next: number;
  found: (result: BusEvent) => void;
  failed: (error: BusError) => void;
}

/** Reads one results partition for all awaited jobs. */
export class ResultReader {
  private wanted: Waiter[] = [];
  /** Interrupts the current long poll. */
  private interrupt = new AbortController();
  private isReading = false;

  constructor(
    private readonly link: Link,
    private readonly source: Source,
  ) {}

  /** Waits for a job's result at or after offset `next`, until `signal` is aborted. */
  wait(job: Job, next: number, signal: AbortSignal): Promise<BusEvent> {
    return new Promise((found, failed) => {
      const wanted = { ...job, next, found, failed };
      this.wanted.push(wanted);
      const forget = (): void => {
        this.wanted = this.wanted.filter((other) => other !== wanted);
      };
      signal.addEventListener("abort", forget, { once: true });
      this.interrupt.abort();
      if (!this.isReading) void this.read();
    });
  }

  /** Scans for a job's result from offset `next` to the current end. */
  async find(job: Job, next: number, signal: AbortSignal | undefined): Promise<BusEvent | undefined> {
    let end: number | undefined;
    for (;;) {
      // The first fetch is linearizable, so it covers every write that was acknowledged before it.
      const found = await this.fetch(next, [job.offset], 0, end === undefined, signal);
      const result = found.results.find((result) => isOf(result, job));
      end ??= found.end;
      if (result || found.next >= end || found.next <= next) return result;
      next = found.next;
    }
  }

  private async read(): Promise<void> {
    this.isReading = true;
    let [waitMs, pollWaitMs] = [0, WAIT_MS];
    // Yield, so that waiters added in the same tick share one request.
    await Promise.resolve();
    while (this.wanted.length > 0) {
      this.interrupt = new AbortController();
      // Only long polls are interrupted for a new waiter; otherwise a stream of new waiters would starve all.
      const signal = waitMs > 0 ? this.interrupt.signal : undefined;
      const waiters = this.wanted;
      const from = Math.min(...waiters.map(({ next }) => next));
      const jobs = waiters.length <= FILTERED_JOB_COUNT_MAX ? waiters.map(({ offset }) => offset) : [];
      try {
        const { results, next, end } = await this.fetch(from, jobs, waitMs, false, signal);
        if (waitMs > 0) pollWaitMs = Math.min(2 * pollWaitMs, WAIT_MS_MAX);
        waitMs = next >= end || next === from ? pollWaitMs : 0;
        for (const wanted of waiters) {
          const result = results.find((result) => isOf(result, wanted));
          if (result) wanted.found(result);
          wanted.next = Math.max(wanted.next, next);
        }
        this.wanted = this.wanted.filter((wanted) => !results.some((result) => isOf(result, wanted)));
      } catch (error) {
        if (signal?.aborted) [waitMs, pollWaitMs] = [0, WAIT_MS];
        else this.fail(asBusError(error), from);
      }
    }
    this.isReading = false;
  }

  private fail(error: BusError, from: number): void {
    const { logStart } = error;
    if (logStart !== undefined && logStart > from) {
      // Results that retention has deleted cannot be found.
      this.wanted.forEach((wanted) => (wanted.next = Math.max(wanted.next, logStart)));
      return;
    }
    const wanted = this.wanted;
    this.wanted = [];
    wanted.forEach(({ failed }) => {
      failed(error);
    });
  }

  private async fetch(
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
      acceptsGaps: false,
      linearizable,
      bytesMax: FETCH_SIZE,
    };
    const response = await this.link.request({ $case: "fetch", value }, "fetched", signal);
    const { topic, partition } = this.source;
    const batches = [...decodeBatches(response.batches, topic, partition)];
    const results = batches.flatMap((batch) => batch.events());
    response.releaseCredit();
    const next = Math.max(offset, response.value.next, batches.at(-1)?.next ?? 0);
    return { results, next, end: response.value.committed };
  }
}

/** Whether the event is the job's result. Results of replays do not count. */
function isOf({ cause }: BusEvent, { topic, topicIds, offset }: Job): boolean {
  return cause?.replay === "" && cause.topic === topic && cause.offset === offset && topicIds.includes(cause.topicId);
}
