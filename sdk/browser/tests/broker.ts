/** A fake Shield with one topic, following docs/reference/protocol.md. It drops connections and responses at random. */
import { crc32 } from "../src/checksum.js";
import { decodeFrame, encodeFrame, type Body } from "../src/frame.js";
import { ErrorCode, Partitioner } from "../src/codes.js";
import { FORMAT_MIN } from "../src/server-version.js";
import type { Compaction, Fetch, Layout, Produce } from "../src/wire.js";

/** A batch that contains an event with this schema is rejected. */
export const BAD_SCHEMA = "bad.v1";

type RejectionCode = Exclude<keyof typeof ErrorCode, "UNSPECIFIED">;

interface Producer {
  epoch: number;
  next: number;
  /** The latest batches. The offsets of older ones are forgotten. */
  batches: { sequence: number; count: number; offset: number }[];
}

class Partition {
  end = 0;
  readonly log: { bytes: Uint8Array; next: number }[] = [];
  readonly layouts: Layout[] = [];
  private readonly producers = new Map<string, Producer>();

  produce(bytes: Uint8Array, counted: number, count: number): Body {
    const header = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    const records = header.getUint32(20, true);
    const epoch = header.getUint32(36, true);
    const sequence = Number(header.getBigUint64(56, true));
    const id = String(bytes.subarray(40, 56));
    const producer = this.producers.get(id);
    if (!producer && sequence > 0) return rejection("UNKNOWN_PRODUCER");
    if (producer && epoch < producer.epoch) return rejection("PRODUCER_FENCED");
    const known = producer?.epoch === epoch ? producer : { epoch, next: 0, batches: [] };
    if (sequence > known.next) return rejection("OUT_OF_ORDER");
    if (sequence < known.next) {
      const duplicates = Array.from({ length: Math.min(records, known.next - sequence) }, (_, index) => {
        const at = sequence + index;
        const batch = known.batches.find((batch) => batch.sequence <= at && at < batch.sequence + batch.count);
        return { sequence: at, offset: batch && batch.offset + at - batch.sequence };
      });
      return rejection("DUPLICATE", duplicates);
    }
    if (counted > 0 && counted < count) return rejection("PARTITIONS_ADDED");
    if (this.layouts.at(-1)?.partitionCount !== count) this.layouts.push({ partitionCount: count, offset: this.end });
    const baseOffset = this.end;
    this.end += records;
    this.producers.set(id, {
      epoch,
      next: sequence + records,
      batches: [...known.batches.slice(-4), { sequence, count: records, offset: baseOffset }],
    });
    const stored = bytes.slice();
    const placed = new DataView(stored.buffer);
    placed.setBigUint64(72, BigInt(baseOffset), true);
    placed.setUint32(124, crc32(stored.subarray(0, 124)), true);
    this.log.push({ bytes: stored, next: this.end });
    return {
      $case: "produced",
      value: { baseOffset, timeMs: 1_000 + baseOffset, known: [], batchLimit: undefined, producerEpoch: 0 },
    };
  }
}

function rejection(
  code: RejectionCode,
  duplicates: { sequence: number; offset: number | undefined }[] = [],
  logStart = 0,
  field = "",
): Body {
  const rest = {
    message: "injected fault",
    field,
    retryAfterMs: 0,
    logStart,
    blocked: [],
    exact: 0 as const,
  };
  return { $case: "error", value: { code: ErrorCode[code], duplicates, ...rest } };
}

/** A seeded generator of numbers from 0 to 1. */
export function randomFrom(seed: number): () => number {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let value = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    value = (value + Math.imul(value ^ (value >>> 7), 61 | value)) ^ value;
    return ((value ^ (value >>> 14)) >>> 0) / 2 ** 32;
  };
}

export class Broker {
  readonly partitions: Partition[] = [];
  readonly sockets = new Set<Socket>();
  /** The probability of a fault for each message. */
  faultRate = 0;
  /** The accepted tokens. If empty, all tokens are accepted. */
  readonly tokens = new Set<string>();
  /** The handshake is that of a Shield that clients must refuse. */
  isOutdated = false;
  format = FORMAT_MIN;
  cuts = 0;
  messageSizeMax = 0;
  partitioner: Partitioner = Partitioner.XXH3;
  compaction: Compaction | undefined;
  /** A policy is too slow for a batch with more events. */
  policyCountMax = Infinity;
  /** Only fetches see it, as if retention had run just after every lookup. */
  logStart = 0;
  /** How long a connection to each host takes to open. */
  readonly openMs = new Map<string, number>();
  private epoch = 0;

  constructor(
    readonly random: () => number,
    partitionCount: number,
  ) {
    this.grow(partitionCount);
  }

  grow(count: number): void {
    while (this.partitions.length < count) this.partitions.push(new Partition());
  }

  /** The WebSocket class to pass to a client. */
  get WebSocket(): typeof WebSocket {
    // eslint-disable-next-line @typescript-eslint/no-this-alias -- the class below has a `this` of its own
    const broker = this;
    class Bound extends Socket {
      constructor(url: URL, protocols: string[]) {
        super(broker, url, protocols);
      }
    }
    return Bound as unknown as typeof WebSocket;
  }

  async answer(body: Body): Promise<[Body, Uint8Array?]> {
    switch (body.$case) {
      case "describeTopic": {
        const partitions = this.partitions.map((_, partition) => ({ partition, recoveries: 0 }));
        const topicId = new Uint8Array(16);
        const rest = { resultsTopic: "", topicId, identified: true, firstPartitionCount: 1, format: this.format };
        const { topic } = body.value;
        const named = { topic, class: topic.replace(/.*\./, ""), artifactsTopic: "t.artifacts" };
        const value = { ...named, partitions, partitioner: this.partitioner, retentionBytes: 0, ...rest };
        const settings = { messageSizeMax: this.messageSizeMax, compaction: this.compaction, placesKeys: false };
        return [{ $case: "topicDescription", value: { ...value, ...settings, growth: undefined } }];
      }
      case "listOffsets": {
        const offset = body.value.at?.$case === "latest" ? this.partitions[body.value.partition].end : 0;
        return [{ $case: "offsetsListed", value: { offset } }];
      }
      case "fetch":
        return await this.fetch(body.value);
      default:
        throw new Error(`${body.$case} is not a client request`);
    }
  }

  produce({ partition, partitionCount }: Produce, batch: Uint8Array): Body {
    if (batch.length === 0) {
      const value = { baseOffset: 0, timeMs: 0, known: [], batchLimit: undefined, producerEpoch: ++this.epoch };
      return { $case: "produced", value };
    }
    const chance = this.random();
    if (chance < this.faultRate / 3) return rejection("OVERLOADED");
    if (new TextDecoder().decode(batch).includes(BAD_SCHEMA)) return rejection("VALIDATION_ERROR");
    const count = new DataView(batch.buffer, batch.byteOffset).getUint32(20, true);
    if (count > this.policyCountMax) return rejection("POLICY_BLOCKED", [], 0, "record_count");
    const answer = this.partitions[partition].produce(batch, partitionCount, this.partitions.length);
    return chance < this.faultRate ? rejection("UNKNOWN_OUTCOME") : answer;
  }

  private async fetch({ partition, offset, waitMs }: Fetch): Promise<[Body, Uint8Array?]> {
    if (offset < this.logStart) return [rejection("OFFSET_OUT_OF_RANGE", [], this.logStart)];
    const { log, layouts } = this.partitions[partition];
    for (
      let waited = 0;
      waited < waitMs && this.partitions[partition].end <= offset && this.sockets.size > 0;
      waited += 100
    )
      await pause(100);
    // Return only a few batches at a time, so that a lost connection can interrupt the read.
    const batches = log.filter(({ next }) => next > offset).slice(0, 3);
    const bytes = new Uint8Array(batches.reduce((size, batch) => size + batch.bytes.length, 0));
    batches.reduce((at, batch) => (bytes.set(batch.bytes, at), at + batch.bytes.length), 0);
    const committed = this.partitions[partition].end;
    return [
      { $case: "fetched", value: { committed, logStart: 0, layouts: [...layouts], next: 0, compactedEnd: 0 } },
      bytes,
    ];
  }
}

export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export class Socket {
  binaryType = "blob";
  bufferedAmount = 0;
  onopen: (() => void) | null = null;
  onmessage: ((event: { data: ArrayBuffer }) => void) | null = null;
  onclose: ((event: { code: number; reason: string }) => void) | null = null;
  readonly url: string;
  private isOpen = true;
  private held: Uint8Array[] | undefined;
  /** Writes are applied in arrival order. */
  private writeQueue = Promise.resolve();

  constructor(
    private readonly broker: Broker,
    url: URL,
    private readonly protocols: string[],
  ) {
    this.url = String(url);
    broker.sockets.add(this);
    setTimeout(() => this.onopen?.(), broker.openMs.get(url.host) ?? 1);
  }

  /** Reads no requests until the returned function is called. */
  stall(): () => void {
    const held: Uint8Array[] = (this.held = []);
    return () => {
      this.held = undefined;
      for (const message of held) this.send(message);
    };
  }

  send(message: Uint8Array): void {
    if (this.held?.push(message)) return;
    const { frame, batches } = decodeFrame(message);
    const { requestId, body } = frame;
    if (!body || body.$case === "credit") return;
    if (body.$case === "hello") {
      this.greet(requestId, body.value.token || (this.protocols[1] ?? "").replace("arqonbus.bearer.", ""));
    } else if (body.$case === "ping") {
      this.respond(requestId, { $case: "pong", value: {} });
    } else if (body.$case === "produce") {
      const { value } = body;
      this.writeQueue = this.writeQueue.then(async () => {
        await pause(this.broker.random() * 20);
        // A request that the Shield received before the connection closed may still be written.
        if (!this.isOpen && this.broker.random() < 0.5) return;
        const answer = this.broker.produce(value, batches);
        if (this.broker.random() < this.broker.faultRate) this.cut(1006);
        void pause(this.broker.random() * 40).then(() => {
          this.respond(requestId, answer);
        });
      });
    } else {
      void this.broker.answer(body).then(([answer, bytes]) => {
        if (this.broker.random() < this.broker.faultRate) this.cut(1006);
        this.respond(requestId, answer, bytes);
      });
    }
  }

  close(): void {
    this.isOpen = false;
    this.broker.sockets.delete(this);
  }

  /** Closes the connection, as the network or a Shield would. */
  cut(code: number, reason = ""): void {
    if (!this.isOpen) return;
    this.broker.cuts += 1;
    this.close();
    this.onclose?.({ code, reason });
  }

  private greet(requestId: number, token: string): void {
    if (this.broker.tokens.size > 0 && !this.broker.tokens.has(token)) {
      this.cut(4401, "the token is not ours");
      return;
    }
    const rest = { version: 1, tenant: "acme", tokenMs: 3_600_000, completesAndWatches: !this.broker.isOutdated };
    this.respond(requestId, { $case: "welcome", value: { frameSizeMax: 16 << 20, batchLimit: undefined, ...rest } });
  }

  private respond(requestId: number, body: Body, batches?: Uint8Array): void {
    if (this.isOpen) this.onmessage?.({ data: encodeFrame({ requestId, body }, batches).buffer });
  }
}
