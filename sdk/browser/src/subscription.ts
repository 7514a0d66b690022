import { decodeBatches, type Batch } from "./batch.js";
import type { WireResponse } from "./connection.js";
import { asBusError, BusError, invalid } from "./error.js";
import type { BusEvent } from "./event.js";
import { FETCH_SIZE, FETCH_WAIT_MS } from "./limits.js";
import type { Link } from "./link.js";
import { Order } from "./order.js";
import { Position, type Cursor } from "./position.js";
import { sleep } from "./retry.js";
import type { Fetched, Layout, ListOffsets, TopicDescription } from "./wire.js";

/**
 * Polling interval for layouts and metadata. A partition at its end reports a new layout only when its long poll
 * returns, and topic metadata may lag behind that.
 */
const RETRY_DELAY_MS = 100;
/** How often to look for partitions that were added to a queue, whose layouts do not show them. */
const QUEUE_POLL_MS = 5_000;

export interface SubscribeOptions {
  topic: string;
  /**
   * Where to start: at the earliest retained event (the default), after the latest event, at a time, at an offset in
   * each partition, or at the `position` of an earlier subscription.
   */
  from?: "earliest" | "latest" | Date | number | (string & {});
  /** The partitions to read. Defaults to all, including those that are added later. */
  partitions?: readonly number[];
  /** Ends the subscription. */
  signal?: AbortSignal;
}

type Fetch = Omit<WireResponse, "body"> & { value: Fetched };

/** All or part of one fetch response. */
interface Chunk {
  partition: number;
  from: number;
  batches: Batch[];
  begin: () => void;
}

/** Reads a topic in order within each partition, without duplicates, across reconnects. Only compaction leaves gaps. */
export class Subscription implements AsyncIterableIterator<BusEvent, undefined> {
  /** Resolves once the start offsets are known. No event published after that is missed. */
  readonly started: Promise<void>;

  private readonly over = new AbortController();
  private readonly ready: Chunk[] = [];
  private readonly events = this.readUntilEnd();
  private readonly topic: string;
  private readonly grows: boolean;
  private current: Position | undefined;
  private order = new Order(false, 0);
  private failure: BusError | undefined;
  private wakeup = oneShot();
  private isAdding = false;

  /** @internal */
  constructor(
    private readonly link: Link,
    private readonly describe: (topic: string, signal: AbortSignal) => Promise<TopicDescription>,
    private readonly options: SubscribeOptions,
    /** For a stream reader, which reports deleted events as gaps. */
    private readonly skipsDeleted = false,
  ) {
    const { signal } = options;
    this.topic = options.topic;
    this.grows = options.partitions === undefined;
    const from =
      typeof options.from === "string" && options.from.includes(":") ? Position.parse(options.from) : undefined;
    if (from && from.topic !== this.topic)
      throw invalid("from", `is a position in ${from.topic}, not in ${this.topic}`);
    const start = from ? undefined : startOf(options.from ?? "earliest");
    signal?.addEventListener(
      "abort",
      () => {
        this.end();
      },
      { signal: this.over.signal },
    );
    if (signal?.aborted) this.end();
    this.started = this.start(from, start);
    this.started.catch((error: unknown) => {
      this.fail(error);
    });
  }

  /** The position after the last delivered event, as text. A subscription in any client can resume from it. */
  get position(): string {
    return this.current?.toString() ?? "";
  }

  next(): Promise<IteratorResult<BusEvent, undefined>> {
    return this.events.next();
  }

  /** Ends the subscription; leaving a `for await` loop does it too. */
  return(): Promise<IteratorResult<BusEvent, undefined>> {
    this.end();
    return this.events.return(undefined);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  private end(): void {
    this.over.abort();
    this.wakeup.notify();
    this.ready.forEach((chunk) => {
      chunk.begin();
    });
  }

  private fail(error: unknown): void {
    const failure = asBusError(error);
    // Closing the client is not an error for the subscription.
    if (!this.over.signal.aborted && failure.code !== "CLOSED") this.failure = failure;
    this.end();
  }

  private async *readUntilEnd(): AsyncGenerator<BusEvent, undefined> {
    try {
      yield* this.read();
    } finally {
      this.end();
    }
  }

  private async *read(): AsyncGenerator<BusEvent, undefined> {
    for (;;) {
      if (this.over.signal.aborted && !this.failure) return undefined;
      const chunk = this.ready.shift();
      if (chunk) {
        chunk.begin();
        for (const event of chunk.batches.flatMap((batch) => batch.events())) {
          if (event.offset < chunk.from) continue;
          const cursor = this.current?.cursors.get(chunk.partition);
          if (cursor) cursor.offset = event.offset + 1;
          yield event;
          if (this.over.signal.aborted && !this.failure) return undefined;
        }
      } else if (this.failure) {
        throw this.failure;
      } else {
        await this.wakeup.notified;
        this.wakeup = oneShot();
      }
    }
  }

  private async start(from: Position | undefined, start: ListOffsets["at"]): Promise<void> {
    const { signal } = this.over;
    const topic = await this.describe(this.topic, signal);
    const position = new Position(this.topic, from?.topicId.length ? from.topicId : topic.topicId);
    const { partitions: wanted } = this.options;
    const unknown = wanted?.find((partition) => topic.partitions.every((known) => known.partition !== partition));
    if (unknown !== undefined)
      throw invalid("partitions", `contains ${unknown}, but the last partition is ${topic.partitions.length - 1}`);
    const partitions = topic.partitions.filter(({ partition }) => wanted?.includes(partition) ?? true);
    const cursors = partitions.map(async ({ partition, recoveries }): Promise<[number, Cursor]> => {
      const known = from?.cursors.get(partition);
      if (known) return [partition, known];
      if (typeof this.options.from === "number") return [partition, { offset: this.options.from, recoveries }];
      const at = start ?? { $case: "earliest", value: true };
      const request = { topic: this.topic, partition, at, topicId: position.topicId, recoveries };
      const { value } = await this.link.request({ $case: "listOffsets", value: request }, "offsetsListed", signal);
      return [partition, { offset: value.offset, recoveries }];
    });
    this.order = new Order(this.grows, topic.firstPartitionCount);
    this.current = position;
    const { from: asked = "earliest" } = this.options;
    this.follow(await Promise.all(cursors), asked === "earliest" || asked instanceof Date);
    if (this.grows && topic.class === "jobs") {
      this.watchQueue().catch((error: unknown) => {
        this.fail(error);
      });
    }
  }

  private async watchQueue(): Promise<void> {
    for (;;) {
      await sleep(QUEUE_POLL_MS, this.over.signal);
      if (this.over.signal.aborted) return;
      this.grow((await this.describe(this.topic, this.over.signal)).partitions.length);
    }
  }

  /** With `isAtOldest`, the application has asked for the oldest retained events, and not for particular offsets. */
  private follow(cursors: [number, Cursor][], isAtOldest = false): void {
    // Register all partitions before reading any, because they may have to wait for each other.
    for (const [partition, cursor] of cursors) {
      this.current?.cursors.set(partition, { ...cursor });
      this.order.begin(partition, cursor.offset);
    }
    for (const [partition, cursor] of cursors) {
      this.followOne(partition, cursor, isAtOldest).catch((error: unknown) => {
        this.fail(error);
      });
    }
  }

  private async followOne(partition: number, { offset: next, recoveries }: Cursor, isAtOldest: boolean): Promise<void> {
    // Do not long-poll on the first fetch: other partitions may be waiting for this one's layouts.
    for (let waitMs = 0; !this.over.signal.aborted; waitMs = FETCH_WAIT_MS) {
      let fetched: Fetch;
      try {
        fetched = await this.fetch(partition, next, recoveries, waitMs);
      } catch (error) {
        const { logStart = 0 } = asBusError(error);
        const maySkip = this.skipsDeleted || (isAtOldest && waitMs === 0);
        if (!maySkip || logStart <= next) throw error;
        // Retention has moved the log start since it was looked up.
        this.follow([[partition, { offset: logStart, recoveries }]], true);
        return;
      }
      const { value, batches, releaseCredit } = fetched;
      this.learn(partition, value.layouts);
      const fresh = [...decodeBatches(batches, this.topic, partition)].filter((batch) => batch.next > next);
      for (const [index, { baseOffset }] of fresh.entries()) {
        const expected = index > 0 ? fresh[index - 1].next : next;
        if (baseOffset <= Math.max(expected, value.compactedEnd)) continue;
        const problem = `${this.topic}/${partition}: expected offset ${expected}, the server sent ${baseOffset}`;
        throw new BusError("BAD_DATA", problem);
      }
      while (fresh.length > 0) {
        // No batch spans a mark.
        const mark = this.order.markAfter(partition, next);
        const later = fresh.findIndex((batch) => batch.baseOffset >= mark);
        const ahead = fresh.splice(0, later < 0 ? fresh.length : Math.max(later, 1));
        await this.waitUntilUnblocked(partition, next);
        const from = next;
        next = ahead[ahead.length - 1].next;
        await this.deliver(partition, from, next, ahead);
      }
      releaseCredit();
    }
  }

  private async fetch(partition: number, offset: number, recoveries: number, waitMs: number): Promise<Fetch> {
    const topicId = this.current?.topicId ?? new Uint8Array();
    const cursor = { topic: this.topic, partition, offset, topicId, recoveries };
    const value = { ...cursor, waitMs, bytesMax: FETCH_SIZE, linearizable: false, jobs: [], acceptsGaps: true };
    return await this.link.request({ $case: "fetch", value }, "fetched", this.over.signal);
  }

  /** Waits until the events from `offset` on may be delivered. */
  private async waitUntilUnblocked(partition: number, offset: number): Promise<void> {
    for (;;) {
      const blocker = this.order.blocker(partition, offset);
      if (!blocker || this.over.signal.aborted) return;
      await sleep(RETRY_DELAY_MS, this.over.signal);
      const other = "unknownMark" in blocker && this.current?.cursors.get(blocker.unknownMark);
      if (!other) continue;
      // Fetch its layouts directly, because its own reader may be in a long poll.
      const { value, releaseCredit } = await this.fetch(blocker.unknownMark, other.offset, other.recoveries, 0);
      releaseCredit();
      this.learn(blocker.unknownMark, value.layouts);
    }
  }

  private learn(partition: number, layouts: Layout[]): void {
    this.order.learn(partition, layouts);
    this.grow(this.order.partitionCount);
  }

  private grow(partitionCount: number): void {
    const known = this.current?.cursors.size ?? 0;
    if (!this.grows || this.isAdding || partitionCount <= known) return;
    this.isAdding = true;
    this.add(known).catch((error: unknown) => {
      this.fail(error);
    });
  }

  /** Starts reading the partitions that were added to the topic. */
  private async add(known: number): Promise<void> {
    for (;;) {
      const { partitions } = await this.describe(this.topic, this.over.signal);
      if (partitions.length > known) {
        this.isAdding = false;
        this.follow(partitions.slice(known).map(({ partition, recoveries }) => [partition, { offset: 0, recoveries }]));
        return;
      }
      await sleep(RETRY_DELAY_MS, this.over.signal);
    }
  }

  /** Queues events for delivery, and resolves when the application starts reading them. */
  private deliver(partition: number, from: number, next: number, batches: Batch[]): Promise<void> {
    return new Promise((resolve) => {
      this.ready.push({ partition, from, batches, begin: resolve });
      this.order.pass(partition, from, next);
      this.wakeup.notify();
    });
  }
}

/** A one-shot notification. */
function oneShot(): { notified: Promise<void>; notify: () => void } {
  let notify!: () => void;
  const notified = new Promise<void>((resolve) => (notify = resolve));
  return { notified, notify };
}

function startOf(from: NonNullable<SubscribeOptions["from"]>): ListOffsets["at"] {
  if (from === "earliest") return { $case: "earliest", value: true };
  if (from === "latest") return { $case: "latest", value: true };
  if (from instanceof Date && from.getTime() >= 0) return { $case: "timeMs", value: from.getTime() };
  if (typeof from === "number" && Number.isSafeInteger(from) && from >= 0) return undefined;
  throw invalid("from", `is ${JSON.stringify(from)}, expected "earliest", "latest", a Date, an offset or a position`);
}
