/** Finds where the newest recording of a stream starts. */
import { decodeBatches } from "./batch.js";
import { asBusError } from "./error.js";
import type { BusEvent } from "./event.js";
import { FETCH_SIZE } from "./limits.js";
import type { Link } from "./link.js";
import { RESUMED_HEADER, START } from "./stream.js";
import type { ListOffsets } from "./wire.js";

/** The number of events that the first step of a search reads. Each further step reads twice as many. */
const FIRST_STEP_COUNT = 64;

/** Searches the partitions of a topic backwards. @internal */
export class NewestRecording {
  constructor(
    private readonly link: Link,
    private readonly topic: string,
    private readonly stream: string,
    private readonly signal?: AbortSignal,
  ) {}

  /** The last event that has started the stream, if one is retained. */
  async start(partitions: number[]): Promise<BusEvent | undefined> {
    const starts = await Promise.all(partitions.map((partition) => this.search(partition)));
    return starts.reduce((newest, start) => (start && (!newest || start.timeMs > newest.timeMs) ? start : newest));
  }

  private async search(partition: number): Promise<BusEvent | undefined> {
    let logStart = await this.offsetAt(partition, { $case: "earliest", value: true });
    let end = await this.offsetAt(partition, { $case: "latest", value: true });
    for (let count = FIRST_STEP_COUNT; end > logStart; count *= 2) {
      const from = Math.max(end - count, logStart);
      try {
        const start = await this.lastStart(partition, from, end);
        if (start) return start;
        end = from;
      } catch (error) {
        if (asBusError(error).code !== "OFFSET_OUT_OF_RANGE") throw error;
        logStart = Math.max(await this.offsetAt(partition, { $case: "earliest", value: true }), from + 1);
      }
    }
    return undefined;
  }

  private async lastStart(partition: number, from: number, end: number): Promise<BusEvent | undefined> {
    let last: BusEvent | undefined;
    for (let offset = from; offset < end;) {
      const limits = { bytesMax: FETCH_SIZE, waitMs: 0, linearizable: false, jobs: [], acceptsGaps: false };
      const value = { ...this.source(partition), offset, ...limits };
      const fetched = await this.link.request({ $case: "fetch", value }, "fetched", this.signal);
      fetched.releaseCredit();
      const batches = [...decodeBatches(fetched.batches, this.topic, partition)];
      for (const event of batches.flatMap((batch) => batch.events())) {
        if (event.type === START && event.key === this.stream && !(RESUMED_HEADER in event.headers)) last = event;
      }
      offset = batches.at(-1)?.next ?? end;
    }
    return last;
  }

  private async offsetAt(partition: number, at: ListOffsets["at"]): Promise<number> {
    const value = { ...this.source(partition), at };
    return (await this.link.request({ $case: "listOffsets", value }, "offsetsListed", this.signal)).value.offset;
  }

  private source(partition: number): Omit<ListOffsets, "at"> {
    return { topic: this.topic, partition, topicId: new Uint8Array(), recoveries: 0 };
  }
}
