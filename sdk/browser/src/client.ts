import { encodeRecord } from "./batch.js";
import { BusError, invalid } from "./error.js";
import { TOMBSTONE_HEADER, type BusEvent } from "./event.js";
import { formatOf, JOB_OPTIONS, jobHeaders, type JobOptions } from "./job-options.js";
import { CLOSE_MS_MAX, UNWRITTEN_SIZE_MAX } from "./limits.js";
import type { Entry } from "./pipeline.js";
import { Link, type ConnectOptions, type Status } from "./link.js";
import { bytesOf, encodePayload, type Payload } from "./payload.js";
import { Publisher } from "./publisher.js";
import { Results, type Receipt } from "./results.js";
import { sleep } from "./retry.js";
import { Subscription, type SubscribeOptions } from "./subscription.js";
import type { TopicDescription } from "./wire.js";

/** The numbers of `EventType` in event.proto. */
const EVENT = 0;
const JOB = 1;

export interface PublishOptions {
  /** Events with the same key stay in order. */
  key?: string | Uint8Array;
  /** The versioned schema name, such as `example.order.v1`. */
  schema?: string;
  headers?: Record<string, string>;
  /** Aborts the wait. An event that is already in flight may still be written. */
  signal?: AbortSignal;
}

export interface SubmitOptions extends PublishOptions, JobOptions {}

/** Creates a client, which connects in the background and reconnects until it is closed. */
export function connect(options: ConnectOptions): Client {
  return new Client(options);
}

export class Client {
  private readonly link: Link;
  private readonly publishers = new Map<string, Publisher>();
  private readonly results: Results;
  private readonly unwritten = new Set<Entry>();
  private unwrittenSize = 0;
  private serial = 0;
  private isClosing = false;
  private emptied: () => void = () => undefined;

  /** @internal */
  constructor(options: ConnectOptions) {
    this.link = new Link(options);
    this.results = new Results(this.link, this.describe);
  }

  /** The connection status. `onStatus` is called when it changes. */
  get status(): Status {
    return this.link.status;
  }

  /**
   * Resolves when the event is fsynced on a quorum, retrying through lost connections without a timeout. Within a
   * partition, events are written once each, in call order.
   */
  async publish(topic: string, payload: Payload, options: PublishOptions = {}): Promise<Receipt> {
    return await this.write(topic, payload, options);
  }

  /** Like `publish`, for an event with a null payload, which deletes `key` from a compacted topic. */
  async publishTombstone(
    topic: string,
    key: string | Uint8Array,
    options: Omit<PublishOptions, "key"> = {},
  ): Promise<Receipt> {
    return await this.write(topic, "", {
      ...options,
      key,
      headers: { ...options.headers, [TOMBSTONE_HEADER]: "true" },
    });
  }

  /**
   * Submits a job and resolves with its result. Rejects with `JOB_FAILED` if the result reports a failure, and with
   * `NO_RESULT` if the job ends without one.
   */
  async submit(topic: string, job: Payload, options: SubmitOptions = {}): Promise<BusEvent> {
    const headers = { ...options.headers, ...jobHeaders(options) };
    return await this.result(await this.write(topic, job, { ...options, headers }), options);
  }

  /** Like `submit`, for a job that was published earlier, for example before the page was reloaded. */
  async result(job: Receipt, { signal }: { signal?: AbortSignal } = {}): Promise<BusEvent> {
    const result = await this.results.of(job, signal);
    const location = `${job.topic}/${job.partition}/${job.offset}`;
    if (!result) throw new BusError("NO_RESULT", `the job ${location} has ended without a result`);
    const failure = result.jobError();
    if (failure !== undefined) throw new BusError("JOB_FAILED", failure, { result });
    return result;
  }

  /** Reads a topic: `for await (const event of client.subscribe({ topic }))`. */
  subscribe(options: SubscribeOptions): Subscription {
    checkTopic(options.topic);
    return new Subscription(this.link, this.describe, options);
  }

  /** Stops accepting events, waits up to 10 s for pending ones, and closes the connection and all subscriptions. */
  async close(): Promise<void> {
    this.isClosing = true;
    const emptied = new Promise<void>((resolve) => (this.emptied = resolve));
    const { live } = this.link;
    const over = new AbortController();
    if (this.unwritten.size > 0 && live) await Promise.race([emptied, live.ended, sleep(CLOSE_MS_MAX, over.signal)]);
    over.abort();
    const error = new BusError("CLOSED", "the client is closed");
    this.publishers.forEach((publisher) => {
      publisher.end(error);
    });
    this.link.close(error);
  }

  private readonly describe = async (topic: string, signal?: AbortSignal): Promise<TopicDescription> => {
    return (await this.link.request({ $case: "describeTopic", value: { topic } }, "topicDescription", signal)).value;
  };

  private write(topic: string, payload: unknown, options: PublishOptions): Promise<Receipt> {
    checkTopic(topic);
    const { key: given = "", schema = "", headers = {}, signal } = options;
    const key = bytesOf(given);
    if (!key) throw invalid("key", "must be text or bytes");
    const type = topic.endsWith(".jobs") ? JOB : EVENT;
    const record = encodeRecord({
      type,
      schema,
      key,
      headers: Object.entries(headers),
      payload: encodePayload(payload),
    });
    signal?.throwIfAborted();
    if (this.isClosing) throw new BusError("CLOSED", "the client is closed");
    if (this.unwrittenSize + record.length > UNWRITTEN_SIZE_MAX) {
      throw new BusError(
        "OVERLOADED",
        `${this.unwritten.size} events fill the send buffer; wait for some to be acknowledged`,
      );
    }
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        if (!this.unwritten.delete(entry)) return;
        this.unwrittenSize -= record.length;
        signal?.removeEventListener("abort", abort);
        if (this.unwritten.size === 0) this.emptied();
      };
      const entry: Entry = {
        serial: this.serial++,
        record,
        // All submissions of a job id must reach the same partition to be deduplicated.
        key: key.length > 0 ? key : (bytesOf(headers[JOB_OPTIONS.id.header]) ?? key),
        format: type === JOB ? formatOf(headers) : 0,
        isWithdrawn: false,
        isInFlight: false,
        written: ({ isDuplicate, timeMs, ...location }) => {
          settle();
          resolve({ topic, ...location, ...(timeMs > 0 && !isDuplicate && { timeMs }) });
        },
        failed: (error) => {
          settle();
          reject(error);
        },
      };
      const abort = (): void => {
        const cause: unknown = signal?.reason;
        if (entry.isInFlight) {
          entry.failed(
            new BusError("UNKNOWN_OUTCOME", "the event was in flight and may or may not be written", { cause }),
          );
        } else {
          entry.isWithdrawn = true;
          settle();
          // eslint-disable-next-line @typescript-eslint/prefer-promise-reject-errors -- as all that take signals do
          reject(cause);
        }
      };
      signal?.addEventListener("abort", abort);
      this.unwritten.add(entry);
      this.unwrittenSize += record.length;
      this.publisher(topic).add(entry);
    });
  }

  private publisher(topic: string): Publisher {
    const publisher = this.publishers.get(topic) ?? new Publisher(this.link, topic, this.describe);
    this.publishers.set(topic, publisher);
    return publisher;
  }
}

function checkTopic(topic: unknown): void {
  if (typeof topic !== "string" || !topic) throw invalid("topic", "must be a non-empty string");
}
