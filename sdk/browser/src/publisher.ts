import { clearType, tooLarge } from "./batch.js";
import { Partitioner } from "./codes.js";
import type { BusError } from "./error.js";
import { partitionOf } from "./hash.js";
import { KAFKA_MESSAGE_SIZE_DEFAULT, LARGE_RECORD_PAYLOAD_SIZE_MAX, PAYLOAD_SIZE_MAX } from "./limits.js";
import { Pipeline, type Entry } from "./pipeline.js";
import type { Link } from "./link.js";
import { sleep } from "./retry.js";
import type { TopicDescription } from "./wire.js";

/** Retry delay for a server that does not know the new partitions yet. */
const GROWTH_RETRY_MS = 250;

/** As `RecordLimit::of` in proto/src/batches/record_limit.rs. */
function payloadLimit(messageSizeMax: number): number {
  const stored = messageSizeMax > KAFKA_MESSAGE_SIZE_DEFAULT ? LARGE_RECORD_PAYLOAD_SIZE_MAX : PAYLOAD_SIZE_MAX;
  return messageSizeMax > 0 ? Math.min(messageSizeMax, stored) : stored;
}

/**
 * Assigns the events of one topic to its partitions.
 *
 * Adding partitions can move a key to another partition. To preserve per-key order, nothing is sent with the new count
 * until the outcome of everything sent with the old count is known. The unwritten events are then sent first.
 */
export class Publisher {
  private partitionCount = 0;
  private partitioner: Partitioner = Partitioner.XXH3;
  private isEventsTopic = false;
  private pipelines = new Map<number, Pipeline>();
  /** Events that wait for the partition count. */
  private held: Entry[] = [];
  private isGrowing = false;
  private payloadSizeMax = PAYLOAD_SIZE_MAX;
  /** An event above the known limit and those after it, while the limit is looked up again. */
  private readonly unchecked: Entry[] = [];
  /** The round-robin counter for events without a key. */
  private roundRobin = Math.floor(Math.random() * 1_000);

  constructor(
    private readonly link: Link,
    private readonly topic: string,
    private readonly describe: (topic: string) => Promise<TopicDescription>,
  ) {}

  add(entry: Entry): void {
    if (this.unchecked.length === 0 && (entry.payloadSize ?? 0) <= this.payloadSizeMax) this.accept(entry);
    else if (this.unchecked.push(entry) === 1) void this.refreshLimit();
  }

  private async refreshLimit(): Promise<void> {
    try {
      this.payloadSizeMax = payloadLimit((await this.describe(this.topic)).messageSizeMax);
      for (const entry of this.unchecked.splice(0)) this.accept(entry);
    } catch (error) {
      for (const entry of this.unchecked.splice(0)) entry.failed(error as BusError);
    }
  }

  private accept(entry: Entry): void {
    if (this.partitionCount > 0 && !this.isGrowing) {
      this.route(entry);
      return;
    }
    this.held.push(entry);
    if (this.held.length === 1 && !this.isGrowing) void this.begin();
  }

  end(error: BusError): void {
    this.fail(error);
    for (const entry of this.unchecked.splice(0)) entry.failed(error);
    this.pipelines.forEach((pipeline) => {
      pipeline.end(error);
    });
  }

  private fail(error: BusError): void {
    const held = this.held;
    this.held = [];
    held.forEach((entry) => {
      entry.failed(error);
    });
  }

  /** Fetches metadata until the topic has more than `known` partitions, then releases the held events. */
  private async begin(known = 0): Promise<void> {
    try {
      for (;;) {
        const description = await this.describe(this.topic);
        const { partitions, growth, partitioner, messageSizeMax, class: topicClass } = description;
        // All jobs keep to a queue's earlier partitions until its keys are spread.
        const count = growth?.keyPartitions ?? partitions.length;
        if (count > known) {
          this.partitionCount = count;
          // The broker refuses keys if the topic has a partitioner that this version does not know.
          this.partitioner = partitioner === Partitioner.MURMUR2 ? partitioner : Partitioner.XXH3;
          this.isEventsTopic = topicClass === "events";
          this.payloadSizeMax = payloadLimit(messageSizeMax);
          // Not an error, because `subscribe` delivers such events.
          if (topicClass === "streams" && known === 0) {
            const problem = `publish() to ${this.topic} writes plain events, which stream readers in Python and Rust skip`;
            console.warn(`arqonbus: ${problem}; use beginStream() to write chunks`);
          }
          break;
        }
        await sleep(GROWTH_RETRY_MS);
      }
      const held = this.held;
      this.held = [];
      this.isGrowing = false;
      held.forEach((entry) => {
        this.route(entry);
      });
    } catch (error) {
      this.isGrowing = false;
      this.partitionCount = 0;
      this.fail(error as BusError);
    }
  }

  private route(entry: Entry): void {
    const { payloadSize = 0 } = entry;
    if (payloadSize > this.payloadSizeMax) {
      entry.failed(tooLarge("payload", payloadSize, this.payloadSizeMax));
      return;
    }
    // The type was derived from the name, which may end in `.jobs`.
    if (this.isEventsTopic) clearType(entry.record);
    this.pipeline(this.partitionOf(entry.key)).add(entry);
  }

  private partitionOf(key: Uint8Array): number {
    if (key.length > 0) return partitionOf(key, this.partitionCount, this.partitioner);
    // Events published in the same tick go to the same partition.
    if (!this.pipeline(this.roundRobin % this.partitionCount).hasWaiting) this.roundRobin += 1;
    return this.roundRobin % this.partitionCount;
  }

  private pipeline(partition: number): Pipeline {
    const known = this.pipelines.get(partition);
    if (known) return known;
    const pipeline: Pipeline = new Pipeline(
      this.link,
      this.topic,
      partition,
      this.partitionCount,
      this.partitioner,
      () => {
        if (this.pipelines.get(partition) === pipeline) this.grow();
      },
    );
    this.pipelines.set(partition, pipeline);
    return pipeline;
  }

  private grow(): void {
    const pipelines = [...this.pipelines.values()];
    if (!this.isGrowing) {
      this.isGrowing = true;
      pipelines.forEach((pipeline) => {
        pipeline.supersede();
      });
    }
    if (pipelines.length === 0 || !pipelines.every((pipeline) => pipeline.isSettled)) return;
    const returned = pipelines
      .flatMap((pipeline) => pipeline.takeBack())
      .sort((one, other) => one.serial - other.serial);
    returned.forEach((entry) => (entry.isInFlight = false));
    this.held = [...returned, ...this.held];
    this.pipelines = new Map();
    void this.begin(this.partitionCount);
  }
}
