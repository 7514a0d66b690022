import { encodeRecord } from "./batch.js";
import { asBusError, BusError, invalid } from "./error.js";
import { WRITER_BUFFER_SIZE } from "./limits.js";
import { encodePayload, type Payload } from "./payload.js";
import { CHUNK, END, ERROR_HEADER, NUMBER_HEADER, PREFIX, START, streamKey } from "./stream.js";

export interface StreamOptions {
  /** The versioned schema name of the chunks, such as `lab.audio.v1`. */
  schema?: string;
  /** Metadata for readers, such as the sample rate. It is repeated in every chunk, so keep it short. */
  headers?: Record<string, string>;
  /** Aborts the wait for the stream to start. */
  signal?: AbortSignal;
}

/** Writes the chunks of one stream, in call order and without duplicates. Readers wait until `end` or `abort`. */
export class StreamWriter {
  private readonly schema: string;
  private readonly headers: [string, string][];
  private next = 0;
  private unwrittenSize = 0;
  /** Resolves when every event so far is written or has failed. */
  private settled: Promise<unknown> = Promise.resolve();
  private failure: BusError | undefined;
  private hasEnded = false;
  readonly id: string;

  /** Queues the start event. @internal */
  constructor(
    id: string,
    { schema = "", headers = {} }: StreamOptions,
    private readonly send: (record: Uint8Array) => Promise<unknown>,
  ) {
    const reserved = Object.keys(headers).find((name) => name.startsWith(PREFIX));
    if (reserved) throw invalid("headers", `contains "${reserved}"; the prefix ${PREFIX} is reserved`);
    this.id = id;
    this.schema = schema;
    this.headers = Object.entries(headers);
    this.queue(this.encode(START, {}));
  }

  /** The number of the next chunk. */
  get nextNumber(): number {
    return this.next;
  }

  /**
   * Copies and queues a chunk of at most 1 MiB, and resolves with its number. Waits only under backpressure. Once a
   * chunk has failed, for example with `PRODUCER_FENCED`, all calls reject with that error. A chunk that does not
   * fit in the client's send buffer is the exception: it rejects with `OVERLOADED`, and readers see a gap.
   */
  async write(chunk: Payload): Promise<number> {
    const number = this.next;
    const record = this.encode(CHUNK, { [NUMBER_HEADER]: String(number) }, encodePayload(chunk));
    this.next += 1;
    this.queue(record);
    if (this.unwrittenSize > WRITER_BUFFER_SIZE) await this.flush();
    return number;
  }

  /** Sets the next chunk's number. Readers see the skipped numbers as a gap. */
  skipTo(number: number): void {
    if (!Number.isSafeInteger(number) || number < this.next)
      throw invalid("number", `is ${number}, expected an integer of at least ${this.next} (the next chunk number)`);
    this.next = number;
  }

  /** Resolves when all chunks so far are fsynced on a quorum. */
  async flush(): Promise<void> {
    await this.settled;
    if (this.failure) throw this.failure;
  }

  /** Ends the stream, and resolves when all of it is written. */
  async end(): Promise<void> {
    await this.finish({});
  }

  /** Like `end`, but readers receive `reason` as an error. */
  async abort(reason: string): Promise<void> {
    await this.finish({ [ERROR_HEADER]: reason });
  }

  private finish(headers: Record<string, string>): Promise<void> {
    this.queue(this.encode(END, { [NUMBER_HEADER]: String(this.next), ...headers }));
    this.hasEnded = true;
    return this.flush();
  }

  private encode(type: number, reserved: Record<string, string>, payload: Uint8Array = new Uint8Array()): Uint8Array {
    if (this.failure) throw this.failure;
    if (this.hasEnded) throw new BusError("CLOSED", `the stream "${this.id}" has ended`);
    const headers = [...this.headers, ...Object.entries(reserved)];
    return encodeRecord({ type, schema: this.schema, key: streamKey(this.id), headers, payload });
  }

  private queue(record: Uint8Array): void {
    const outcome = this.send(record).then(
      () => (this.unwrittenSize -= record.length),
      (error: unknown) => (this.failure ??= asBusError(error)),
    );
    this.unwrittenSize += record.length;
    this.settled = this.settled.then(() => outcome);
  }
}
