import type { BusEvent } from "./event.js";
import { STREAM_COUNT_MAX } from "./limits.js";
import { CHUNK, END, ERROR_HEADER, NUMBER_HEADER, PREFIX, RESUMED_HEADER, START } from "./stream.js";
import type { SubscribeOptions, Subscription } from "./subscription.js";

export interface ReadStreamsOptions extends Omit<SubscribeOptions, "partitions"> {
  /** Reads only the stream with this id, and stops at its end. Without `from`, it reads the newest recording. */
  stream?: string;
}

/** Each stream yields a start, then chunks and gaps in number order, then an end. */
export type StreamItem =
  /** A stream starts, or the reader sees it for the first time. */
  | { kind: "start"; stream: string; schema: string; headers: Record<string, string> }
  | { kind: "chunk"; stream: string; number: number; payload: Uint8Array; timeMs: number }
  /** The chunks from `from` up to but excluding `to` were deleted, never written, or precede the reader's start. */
  | { kind: "gap"; stream: string; from: number; to: number }
  /** `count` includes gaps. `error` is set if the writer aborted, or another writer restarted the stream. */
  | { kind: "end"; stream: string; count: number; error?: string }
  /** An event that no stream writer wrote, for example from `publish`. `stream` is its key. */
  | { kind: "event"; stream: string; event: BusEvent };

/** Reads one or all streams of a topic. A stream whose writer died never ends, so apply your own timeout. */
export class StreamReader implements AsyncIterable<StreamItem> {
  /** The next chunk number of each open stream. */
  private readonly open = new Map<string, number>();

  /** @internal */
  constructor(
    private readonly events: Subscription,
    private readonly stream: string | undefined,
  ) {}

  async *[Symbol.asyncIterator](): AsyncGenerator<StreamItem, void> {
    for await (const event of this.events) {
      if (this.stream !== undefined && event.key !== this.stream) continue;
      const items = [...this.itemsOf(event)];
      yield* items;
      if (this.stream !== undefined && items.at(-1)?.kind === "end") return;
    }
  }

  /** Stops reading; leaving a `for await` loop does it too. */
  close(): void {
    void this.events.return();
  }

  private *itemsOf(event: BusEvent): Generator<StreamItem> {
    const { type, key: stream, schema, headers, timeMs } = event;
    const known = this.open.get(stream);
    const isNew = type === START && !(RESUMED_HEADER in headers);
    const next = isNew ? 0 : (known ?? 0);
    const isNumbered = (type === CHUNK || type === END) && /^\d+$/.test(headers[NUMBER_HEADER]);
    const number = isNumbered ? Number(headers[NUMBER_HEADER]) : next;
    if (number < next || (!isNumbered && type !== START)) {
      yield { kind: "event", stream, event };
      return;
    }
    if (isNew && known !== undefined)
      yield { kind: "end", stream, count: known, error: "another writer restarted the stream" };
    if (isNew || known === undefined) {
      const own = Object.entries(headers).filter(([name]) => !name.startsWith(PREFIX));
      yield { kind: "start", stream, schema, headers: Object.fromEntries(own) };
    }
    if (number > next) yield { kind: "gap", stream, from: next, to: number };
    if (type === END) {
      this.open.delete(stream);
      yield { kind: "end", stream, count: number, ...(ERROR_HEADER in headers && { error: headers[ERROR_HEADER] }) };
      return;
    }
    this.open.set(stream, type === CHUNK ? number + 1 : number);
    // Streams whose writers died are never removed. An evicted stream that continues starts again, with a gap.
    if (this.open.size > STREAM_COUNT_MAX) this.open.delete(this.open.keys().next().value ?? stream);
    if (type === CHUNK) yield { kind: "chunk", stream, number, payload: event.payload, timeMs };
  }
}
