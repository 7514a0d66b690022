import { encodeBatch } from "./batch.js";
import type { Connection } from "./connection.js";
import type { Partitioner } from "./codes.js";
import { asBusError, BusError, codeName } from "./error.js";
import { BATCH_EVENT_COUNT_MAX, BATCH_SIZE, IN_FLIGHT_COUNT_MAX } from "./limits.js";
import { Backoff, isTransient, isOutcomeUnknown, sleep } from "./retry.js";
import type { Produced } from "./wire.js";

/** Maximum size of a frame, excluding its batch. */
const FRAME_OVERHEAD = 512;
const BACKOFF_MS = [100, 3_000] as const;
/** A policy refuses a batch only after its whole time limit, so the batch is split into many parts at once. */
const POLICY_PART_COUNT = 16;
/** Later batches are no larger than those parts, until this long after the last refusal. */
const POLICY_LIMIT_MS = 600_000;

/** An event to publish. */
export interface Entry {
  /** The publish order. */
  readonly serial: number;
  readonly record: Uint8Array;
  /** Present if the payload has yet to be checked against its topic's limit. */
  readonly payloadSize?: number | undefined;
  /** The bytes to partition by. */
  readonly key: Uint8Array;
  /** The caller aborted before it was sent. */
  isWithdrawn: boolean;
  /** It is in a batch, so it can no longer be withdrawn. */
  isInFlight: boolean;
  written: (location: Written) => void;
  failed: (error: BusError) => void;
}

export interface Written {
  partition: number;
  offset: number;
  timeMs: number;
  /** The job id is a duplicate, and this is the position of the first job with that id. */
  isDuplicate: boolean;
}

interface Batch {
  entries: Entry[];
  /** The sequence number of its first event in the current epoch. */
  sequence: number | undefined;
  isSent: boolean;
  /**
   * A written batch stays in the window until all earlier ones are resolved, because the broker remembers the offsets
   * of only the latest batches.
   */
  isWritten: boolean;
  /** An attempt may have been written without a confirmation. */
  isOutcomeUnknown: boolean;
  /** An earlier batch was not written, so this one cannot have been. */
  isBehindGap: boolean;
}

/** Provides the connection for a pipeline. */
export interface Source {
  readonly live: Connection | undefined;
  connected: () => Promise<Connection>;
}

/** A producer id that others may use too, so its epochs come from the broker. */
export interface Identity {
  readonly id: Uint8Array;
  requestEpoch: () => Promise<number>;
}

/**
 * The in-flight batches of one partition: pipelined, ordered, and retried until their outcome is known.
 *
 * The broker deduplicates a batch by the sequence number of its first event. When a batch must be retried, sending
 * pauses until all responses are in, and then all batches are resent, oldest first. A rejected batch leaves a gap in
 * the sequence, after which nothing can be written. The later batches are renumbered in a new epoch, once the outcome
 * of every batch in the current epoch is known.
 */
export class Pipeline {
  private readonly id: Uint8Array;
  private epoch = 0;
  private sequence = 0;
  private waiting: Entry[] = [];
  private batches: Batch[] = [];
  private returned: Entry[] = [];
  private sentCount = 0;
  /** Nothing is sent until all responses are in. */
  private isHalted = false;
  /** The error to back off for after that. */
  private backoffError: BusError | undefined;
  private renumbers: boolean;
  /** The sequence number of a batch that failed with an unknown outcome. */
  private unknownSequence: number | undefined;
  /** Partitions were added to the topic. Nothing new is sent, and the unwritten events can be repartitioned. */
  private isSuperseded = false;
  private isPaused = false;
  private isScheduled = false;
  /** The most events that the topic's policy is expected to evaluate within its time limit. */
  private policyLimit: { count: number; until: number } | undefined;
  private readonly backoff = new Backoff(...BACKOFF_MS);

  constructor(
    private readonly source: Source,
    private readonly topic: string,
    readonly partition: number,
    private readonly partitionCount: number,
    private readonly partitioner: Partitioner,
    /** Called when partitions were added, and again when all unwritten events can be repartitioned. */
    private readonly onSuperseded: () => void,
    private readonly identity?: Identity,
  ) {
    this.id = identity?.id ?? crypto.getRandomValues(new Uint8Array(16));
    this.renumbers = identity !== undefined;
  }

  /** Whether any events are not in a batch yet. */
  get hasWaiting(): boolean {
    return this.waiting.length > 0;
  }

  add(entry: Entry): void {
    this.waiting.push(entry);
    this.schedule();
  }

  /** Stops sending new batches. */
  supersede(): void {
    this.isSuperseded = true;
    this.halt();
    this.schedule();
  }

  /** Whether the pipeline is superseded and the outcome of every batch is known. */
  get isSettled(): boolean {
    return this.isSuperseded && this.batches.length === 0;
  }

  /** Removes and returns the unwritten events. */
  takeBack(): Entry[] {
    const entries = [...this.returned, ...this.waiting];
    [this.returned, this.waiting] = [[], []];
    return entries;
  }

  /** Fails all pending events. */
  end(error: BusError): void {
    const unknownOutcome = unknown(error);
    for (const { entries, isSent, isOutcomeUnknown } of this.batches) {
      entries.forEach((entry) => {
        entry.failed(isSent || isOutcomeUnknown ? unknownOutcome : error);
      });
    }
    this.batches = [];
    this.takeBack().forEach((entry) => {
      entry.failed(error);
    });
  }

  /** Sends in a microtask, so that events published in the same tick share a batch. */
  private schedule(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    queueMicrotask(() => {
      this.isScheduled = false;
      this.pump();
    });
  }

  private pump(): void {
    if (this.isPaused || (this.isHalted && this.sentCount > 0)) return;
    if (this.isHalted) this.resume();
    if (this.backoffError) {
      this.pauseUntil(sleep(this.backoff.after(this.backoffError)));
      this.backoffError = undefined;
      return;
    }
    if (this.isSettled) {
      this.onSuperseded();
      return;
    }
    if (this.beginEpoch() && this.identity) {
      this.pauseUntil(this.identity.requestEpoch().then((epoch) => (this.epoch = epoch)));
      return;
    }
    while (this.hasWork) {
      const connection = this.source.live;
      if (!connection?.hasCapacity) {
        this.pauseUntil(connection ? connection.waitForCapacity() : this.source.connected());
        return;
      }
      const batch = this.unsent ?? this.gather(connection);
      if (batch) this.send(connection, batch);
    }
  }

  private get unsent(): Batch | undefined {
    return this.batches.slice(0, IN_FLIGHT_COUNT_MAX).find(({ isSent, isWritten }) => !isSent && !isWritten);
  }

  private get hasWork(): boolean {
    const batch = this.unsent;
    if (batch) return batch.sequence !== undefined || !this.renumbers;
    // A new batch in an epoch with a gap could never be written.
    if (this.renumbers || this.isSuperseded) return false;
    return this.waiting.length > 0 && this.batches.length < IN_FLIGHT_COUNT_MAX;
  }

  private pauseUntil(until: Promise<unknown>): void {
    this.isPaused = true;
    until
      .catch((error: unknown) => {
        this.end(asBusError(error));
      })
      .finally(() => {
        this.isPaused = false;
        this.pump();
      });
  }

  /** Continues after all responses are in. */
  private resume(): void {
    this.isHalted = false;
    for (const batch of this.batches.filter((batch) => batch.isBehindGap)) {
      [batch.sequence, batch.isOutcomeUnknown, batch.isBehindGap] = [undefined, false, false];
      this.renumbers = true;
    }
    if (this.isSuperseded) {
      // Batches that may have been written are resolved first.
      const unwritten = this.batches.filter(({ isOutcomeUnknown, isWritten }) => !isOutcomeUnknown && !isWritten);
      this.returned.push(...unwritten.flatMap(({ entries }) => entries));
      this.unknownSequence ??= unwritten.find(({ sequence }) => sequence !== undefined)?.sequence;
      this.batches = this.batches.filter((batch) => !unwritten.includes(batch));
      this.settle();
    }
  }

  /** Returns whether a new epoch has begun. */
  private beginEpoch(): boolean {
    if (!this.renumbers || this.batches.some(({ sequence }) => sequence !== undefined)) return false;
    this.epoch += 1;
    [this.sequence, this.unknownSequence, this.renumbers] = [0, undefined, false];
    return true;
  }

  private gather({ frameSizeMax, batchLimit }: Connection): Batch | undefined {
    const entries: Entry[] = [];
    const sizeMax = Math.min(BATCH_SIZE, frameSizeMax - FRAME_OVERHEAD, batchLimit?.bytes ?? Infinity);
    if (this.policyLimit && this.policyLimit.until <= performance.now()) this.policyLimit = undefined;
    const countMax = Math.min(this.policyLimit?.count ?? BATCH_EVENT_COUNT_MAX, batchLimit?.events ?? Infinity);
    let [size, takenCount] = [0, 0];
    for (const entry of this.waiting) {
      size += entry.record.length;
      if (entries.length > 0 && (size > sizeMax || entries.length >= countMax)) break;
      takenCount += 1;
      if (entry.isWithdrawn) size -= entry.record.length;
      else entries.push(entry);
    }
    this.waiting = this.waiting.slice(takenCount);
    if (entries.length === 0) return undefined;
    entries.forEach((entry) => (entry.isInFlight = true));
    const batch = newBatch(entries);
    this.batches.push(batch);
    return batch;
  }

  private send(connection: Connection, batch: Batch): void {
    if (batch.sequence === undefined) {
      batch.sequence = this.sequence;
      this.sequence += batch.entries.length;
    }
    const stamp = { id: this.id, epoch: this.epoch, sequence: batch.sequence };
    const bytes = encodeBatch(
      batch.entries.map(({ record }) => record),
      stamp,
    );
    const { topic, partition, partitionCount, partitioner } = this;
    const value = { topic, partition, partitionCount, partitioner, producerId: new Uint8Array() };
    batch.isSent = true;
    this.sentCount += 1;
    connection
      .request({ $case: "produce", value }, bytes)
      .then(({ body }) => {
        if (body.$case !== "produced") throw new BusError("BAD_DATA", `unexpected response ${body.$case} to produce`);
        connection.batchLimit = body.value.batchLimit;
        this.onResponse(batch, () => {
          this.written(batch, body.value);
        });
      })
      .catch((error: unknown) => {
        this.onResponse(batch, () => {
          this.onRejected(batch, asBusError(error));
        });
      });
  }

  private onResponse(batch: Batch, act: () => void): void {
    if (!batch.isSent) return;
    batch.isSent = false;
    this.sentCount -= 1;
    // The batch may have been failed in the meantime.
    if (this.batches.includes(batch)) act();
    this.pump();
  }

  private written(batch: Batch, { baseOffset, timeMs, known }: Omit<Produced, "batchLimit" | "producerEpoch">): void {
    this.backoff.reset();
    batch.isWritten = true;
    this.settle();
    if (this.unknownSequence !== undefined && (batch.sequence ?? 0) > this.unknownSequence)
      this.unknownSequence = undefined;
    const first = new Map(known.map(({ offset, first }) => [offset, first]));
    batch.entries.forEach((entry, index) => {
      const offset = baseOffset + index;
      const { partition } = this;
      entry.written({ partition, offset: first.get(offset) ?? offset, timeMs, isDuplicate: first.has(offset) });
    });
  }

  /** Removes written batches from the front of the window. */
  private settle(): void {
    const open = this.batches.findIndex(({ isWritten }) => !isWritten);
    this.batches.splice(0, open < 0 ? this.batches.length : open);
  }

  private onRejected(batch: Batch, error: BusError): void {
    const index = this.batches.indexOf(batch);
    const isGap = error.code === "OUT_OF_ORDER" || error.code === "UNKNOWN_PRODUCER";
    const location = error.code === "DUPLICATE" ? duplicateOffset(error, batch) : undefined;
    if (location !== undefined) {
      this.written(batch, { baseOffset: location, timeMs: 0, known: [] });
    } else if (error.code === "PARTITIONS_ADDED") {
      batch.isOutcomeUnknown = false;
      this.halt();
      this.onSuperseded();
    } else if (isGap && (index > 0 || batch.isBehindGap)) {
      // The batch arrived too early: an earlier one is not written yet.
      this.halt();
    } else if (isGap && batch.isOutcomeUnknown && this.unknownSequence === undefined) {
      this.failBatch(batch, error);
    } else if (isGap && batch.sequence !== 0) {
      this.leaveGap(index);
    } else if (isTransient(error) && error.field !== "producer_epoch") {
      batch.isOutcomeUnknown ||= isOutcomeUnknown(error);
      this.halt(error);
    } else if (error.blocked.length > 0 && !batch.isOutcomeUnknown) {
      const rest = withoutBlocked(batch, error);
      this.batches.splice(index, 1, ...(rest.length > 0 ? [newBatch(rest)] : []));
      this.leaveGap(index);
    } else if (batch.entries.length > 1 && isOfOneEvent(error)) {
      this.batches.splice(index, 1, ...split(batch, Math.ceil(batch.entries.length / 2)));
      this.halt();
    } else if (batch.entries.length > 1 && error.code === "POLICY_BLOCKED" && error.field === "record_count") {
      const count = Math.min(Math.ceil(batch.entries.length / POLICY_PART_COUNT), this.policyLimit?.count ?? Infinity);
      this.policyLimit = { count, until: performance.now() + POLICY_LIMIT_MS };
      this.batches = this.batches.flatMap((other) => (other.isSent || other.isWritten ? other : split(other, count)));
      this.halt();
    } else {
      this.failBatch(batch, error);
    }
  }

  private failBatch(batch: Batch, error: BusError): void {
    const index = this.batches.indexOf(batch);
    this.batches.splice(index, 1);
    const isUnknown = batch.isOutcomeUnknown || isOutcomeUnknown(error);
    if (isUnknown) this.unknownSequence = Math.min(this.unknownSequence ?? Infinity, batch.sequence ?? Infinity);
    // A duplicate is stored even if its offset is unknown, so it leaves no gap.
    else if (error.code !== "DUPLICATE") this.leaveGap(index);
    this.settle();
    const reason = isUnknown && error.code !== "VALIDATION_ERROR" ? unknown(error) : error;
    batch.entries.forEach((entry) => {
      entry.failed(reason);
    });
  }

  /** Marks the batches from `index` on for renumbering, because an earlier one was never written. */
  private leaveGap(index: number): void {
    this.batches.slice(index).forEach((batch) => (batch.isBehindGap = true));
    this.renumbers = true;
    this.halt();
  }

  private halt(backoffError?: BusError): void {
    this.isHalted = true;
    this.backoffError ??= backoffError;
  }
}

function newBatch(entries: Entry[]): Batch {
  return {
    entries,
    sequence: undefined,
    isSent: false,
    isWritten: false,
    isOutcomeUnknown: false,
    isBehindGap: false,
  };
}

/** Fails the events that a policy blocked, and returns the others. */
function withoutBlocked({ entries }: Batch, { code, message, blocked }: BusError): Entry[] {
  for (const refused of blocked) {
    entries
      .at(refused.record)
      ?.failed(new BusError(codeName(refused.code) ?? code, refused.reasons.join("; ") || message));
  }
  const indices = new Set(blocked.map(({ record }) => record));
  return entries.filter((_, index) => !indices.has(index));
}

/** Splits a batch into parts of `count` events. The sequence numbers are kept, so duplicates are still detected. */
function split(batch: Batch, count: number): Batch[] {
  const parts: Batch[] = [];
  for (let start = 0; start < batch.entries.length; start += count) {
    const sequence = batch.sequence === undefined ? undefined : batch.sequence + start;
    parts.push({ ...batch, entries: batch.entries.slice(start, start + count), sequence });
  }
  return parts;
}

/** The offset of a batch that is a duplicate in its entirety. */
function duplicateOffset({ duplicates }: BusError, { entries }: Batch): number | undefined {
  if (duplicates.length < entries.length) return undefined;
  return duplicates.reduce((first, known) => (known.sequence < first.sequence ? known : first)).offset;
}

/** Whether a single event may have caused the rejection of the whole batch. */
function isOfOneEvent({ code, blocked }: BusError): boolean {
  return code === "VALIDATION_ERROR" || blocked.length > 0;
}

function unknown(cause: BusError): BusError {
  return new BusError("UNKNOWN_OUTCOME", `the event may or may not be written: ${cause.message}`, { cause });
}
