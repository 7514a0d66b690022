import { ArtifactReader } from "./artifact-reader.js";
import { artifactsTopicOf, upload } from "./artifact-writer.js";
import { artifactName, ARTIFACTS_HEADER, parseArtifact } from "./artifact.js";
import { encodeRecord } from "./batch.js";
import { BusError, invalid } from "./error.js";
import { TOMBSTONE_HEADER, type BusEvent } from "./event.js";
import { xxh128 } from "./hash.js";
import { JOB_HEADERS, jobHeaders, type JobOptions } from "./job-options.js";
import { CLOSE_MS_MAX, LARGE_RECORD_PAYLOAD_SIZE_MAX, UNWRITTEN_SIZE_MAX } from "./limits.js";
import type { Entry } from "./pipeline.js";
import { Link, type ConnectOptions, type Status } from "./link.js";
import { otherPartitionsOf } from "./misplaced-keys.js";
import { NewestRecording } from "./newest-recording.js";
import { PartitionWriter } from "./partition-writer.js";
import { bytesOf, encodePayload, type Payload } from "./payload.js";
import { Publisher } from "./publisher.js";
import { referenceOf, Results, successOf, type Receipt } from "./results.js";
import { checkFormat } from "./server-version.js";
import { abortable, sleep } from "./retry.js";
import { StreamReader, type ReadStreamsOptions } from "./stream-reader.js";
import { StreamWriter, type StreamOptions } from "./stream-writer.js";
import { candidatePartitions, checkStreamsTopic, streamKey } from "./stream.js";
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
  /** For a job: names from `putArtifact`. The artifacts are retained as long as the job. */
  artifacts?: readonly string[];
  /** Aborts the wait. An event that is already in flight may still be written. */
  signal?: AbortSignal;
}

export interface ResultOptions {
  /** A job that hands over has the result of its last step. `false` returns its own, which refers to the next step. */
  pipeline?: boolean;
  signal?: AbortSignal;
}

export interface SubmitOptions extends PublishOptions, JobOptions, ResultOptions {}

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

  /**
   * Like `publish`, for an event with a null payload, which deletes `key` from a compacted topic. If Kafka producers may
   * put the key in any partition, this reads the other partitions and deletes it there too.
   */
  async publishTombstone(
    topic: string,
    key: string | Uint8Array,
    options: Omit<PublishOptions, "key"> = {},
  ): Promise<Receipt> {
    const { signal } = options;
    const headers = { ...options.headers, [TOMBSTONE_HEADER]: "true" };
    const tombstone = entryOf(topic, "", { ...options, key, headers });
    // This write comes first, so that it keeps its place in the call order.
    const written = this.enqueue(topic, this.publisher(topic), tombstone, signal);
    const [receipt, description] = await Promise.all([written, this.describe(topic, signal)]);
    for (const partition of await otherPartitionsOf(this.link, description, tombstone.key, receipt.partition, signal)) {
      await this.enqueue(topic, new PartitionWriter(this.link, description, partition), tombstone, signal);
    }
    return receipt;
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
  async result(job: Receipt, { pipeline = true, signal }: ResultOptions = {}): Promise<BusEvent> {
    const result = await (pipeline ? this.results.finalOf(job, signal) : this.results.of(job, signal));
    return successOf(referenceOf(job), result);
  }

  /** Reads a topic: `for await (const event of client.subscribe({ topic }))`. */
  subscribe(options: SubscribeOptions): Subscription {
    checkTopic(options.topic);
    return new Subscription(this.link, this.describe, options);
  }

  /** Starts the stream `id`. An existing stream with that id ends, and its writer fails with `PRODUCER_FENCED`. */
  async beginStream(topic: string, id: string, options: StreamOptions = {}): Promise<StreamWriter> {
    checkTopic(topic);
    const key = streamKey(id);
    const description = await this.describe(topic, options.signal);
    checkStreamsTopic(description);
    const sink = new PartitionWriter(this.link, description, candidatePartitions(description, key)[0], xxh128(key));
    const writer = new StreamWriter(id, options, (record) => this.enqueue(topic, sink, { record, key }));
    try {
      await abortable(writer.flush(), options.signal);
    } catch (error) {
      sink.stop(error);
      throw error;
    }
    return writer;
  }

  /** Reads one or all streams of a topic. Nothing that is written after this resolves is missed. */
  async readStreams({ stream, ...options }: ReadStreamsOptions): Promise<StreamReader> {
    checkTopic(options.topic);
    const key = stream === undefined ? undefined : streamKey(stream);
    const description = await this.describe(options.topic, options.signal);
    checkStreamsTopic(description);
    const partitions = key && candidatePartitions(description, key);
    const start =
      stream !== undefined && partitions && options.from === undefined
        ? await new NewestRecording(this.link, options.topic, stream, options.signal).start(partitions)
        : undefined;
    const reads = start
      ? { ...options, partitions: [start.partition], from: start.offset }
      : { ...options, ...(partitions && { partitions }) };
    const events = new Subscription(this.link, this.describe, reads, true);
    await abortable(events.started, options.signal);
    return new StreamReader(events, stream);
  }

  /** Uploads content for the jobs of `jobsTopic`, and resolves with its name. Attach it to a job within 12 hours. */
  async putArtifact(
    jobsTopic: string,
    content: Blob | ArrayBuffer | ArrayBufferView | string,
    { signal }: { signal?: AbortSignal } = {},
  ): Promise<string> {
    checkTopic(jobsTopic);
    const part = content instanceof Blob ? content : bytesOf(content);
    if (!part) throw invalid("content", "must be a Blob, a File, bytes or text");
    const blob = new Blob([part as BlobPart]);
    const topic = await this.describe(artifactsTopicOf(await this.describe(jobsTopic, signal)), signal);
    return artifactName(await upload(this.link, topic, blob, signal));
  }

  /** Downloads an artifact. Rejects with `DAMAGED` if its SHA-256 differs, and `TARGET_NOT_FOUND` if it was deleted. */
  async getArtifact(name: string, { signal }: { signal?: AbortSignal } = {}): Promise<Blob> {
    return await new ArtifactReader(this.link, parseArtifact(name), signal).content();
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
    const { value } = await this.link.request({ $case: "describeTopic", value: { topic } }, "topicDescription", signal);
    checkFormat(value);
    return { ...value, partitions: [...value.partitions, ...(value.growth?.added ?? [])] };
  };

  private write(topic: string, payload: unknown, options: PublishOptions): Promise<Receipt> {
    const entry = entryOf(topic, payload, options);
    return this.enqueue(topic, this.publisher(topic), entry, options.signal);
  }

  /** Counts an event toward the send buffer until it is written. Throws at once if it is not accepted. */
  private enqueue(
    topic: string,
    sink: Publisher | PartitionWriter,
    { record, key, payloadSize }: Pick<Entry, "record" | "key" | "payloadSize">,
    signal?: AbortSignal,
  ): Promise<Receipt> {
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
        key,
        payloadSize,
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
      sink.add(entry);
    });
  }

  private publisher(topic: string): Publisher {
    const publisher = this.publishers.get(topic) ?? new Publisher(this.link, topic, this.describe);
    this.publishers.set(topic, publisher);
    return publisher;
  }
}

function entryOf(
  topic: string,
  payload: unknown,
  options: PublishOptions,
): Pick<Entry, "record" | "key" | "payloadSize"> {
  checkTopic(topic);
  const { key: given = "", schema = "", artifacts = [] } = options;
  const names = [artifacts].flat().map(parseArtifact).map(artifactName).join(" ");
  const headers: Record<string, string> = { ...options.headers, ...(names && { [ARTIFACTS_HEADER]: names }) };
  const key = bytesOf(given);
  if (!key) throw invalid("key", "must be text or bytes");
  const type = topic.endsWith(".jobs") ? JOB : EVENT;
  const fields = { type, schema, key, headers: Object.entries(headers), payload: encodePayload(payload) };
  const record = encodeRecord(fields, LARGE_RECORD_PAYLOAD_SIZE_MAX);
  const payloadSize = fields.payload.length;
  // All submissions of a job id must reach the same partition to be deduplicated.
  const partitionKey = key.length > 0 ? key : (bytesOf(headers[JOB_HEADERS.id]) ?? key);
  return { record, key: partitionKey, payloadSize };
}

/** @internal */
export function checkTopic(topic: unknown): void {
  if (typeof topic !== "string" || !topic) throw invalid("topic", "must be a non-empty string");
}
