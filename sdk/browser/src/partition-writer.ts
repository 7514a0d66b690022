import type { Link } from "./link.js";
import { Pipeline, type Entry, type Source, type Written } from "./pipeline.js";
import type { Produce, TopicDescription } from "./wire.js";

/** Writes to one partition, even after others are added. Nothing is written after an event that failed. @internal */
export class PartitionWriter {
  private readonly pipeline: Pipeline;
  private readonly stopped = new AbortController();

  /** With `producerId`, the first event fences earlier writers that have the same id. */
  constructor(link: Link, topic: TopicDescription, partition: number, producerId?: Uint8Array) {
    const { signal } = this.stopped;
    const source: Source = {
      get live() {
        return signal.aborted ? undefined : link.live;
      },
      async connected() {
        signal.throwIfAborted();
        return await link.connected();
      },
    };
    const identity = producerId && {
      id: producerId,
      async requestEpoch(): Promise<number> {
        const value = { ...produceTo(topic, partition), producerId };
        return (await link.request({ $case: "produce", value }, "produced", signal)).value.producerEpoch;
      },
    };
    this.pipeline = new Pipeline(source, topic.topic, partition, 0, topic.partitioner, () => undefined, identity);
  }

  add(entry: Entry): void {
    const { failed } = entry;
    entry.failed = (error) => {
      this.stop(error);
      failed(error);
    };
    this.pipeline.add(entry);
  }

  write(record: Uint8Array): Promise<Written> {
    return new Promise((written, failed) => {
      const key = new Uint8Array();
      this.add({ serial: 0, record, key, isWithdrawn: false, isInFlight: false, written, failed });
    });
  }

  /** Sends nothing more. Unsent events fail with `reason`. */
  stop(reason?: unknown): void {
    this.stopped.abort(reason);
  }
}

/** A request to write to a partition that was not chosen by the current partition count. @internal */
export function produceTo({ topic, partitioner }: TopicDescription, partition: number): Produce {
  return { topic, partition, partitionCount: 0, partitioner, producerId: new Uint8Array() };
}
