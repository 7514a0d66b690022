import { sha256 } from "@noble/hashes/sha2.js";
import { ArtifactReader } from "./artifact-reader.js";
import { CHUNK_SCHEMA, MANIFEST_SCHEMA, SEAL_SCHEMA, type Artifact, type Manifest } from "./artifact.js";
import { encodeBatch, encodeRecord, hex } from "./batch.js";
import { Partitioner } from "./codes.js";
import { asBusError, badData, BusError, invalid } from "./error.js";
import { partitionOf } from "./hash.js";
import { ARTIFACT_CHUNK_SIZE, WRITER_BUFFER_SIZE } from "./limits.js";
import type { Link } from "./link.js";
import { PartitionWriter, produceTo } from "./partition-writer.js";
import { encodePayload } from "./payload.js";
import type { Written } from "./pipeline.js";
import { abortable } from "./retry.js";
import type { TopicDescription } from "./wire.js";

/** A job may reference an artifact for a day, so one that is younger than this is reused. */
const HALF_DAY_MS = 12 * 3_600_000;

/** The name of the topic that stores a queue's artifacts. A Shield cannot create it. @internal */
export function artifactsTopicOf({ topic, class: topicClass, artifactsTopic }: TopicDescription): string {
  if (topicClass !== "jobs") throw invalid("topic", `"${topic}" has class ${topicClass}; artifacts need a jobs topic`);
  if (artifactsTopic) return artifactsTopic;
  const command = `arqon topic create ${topic.replace(/\.jobs$/, "")}.artifacts --artifacts-of ${topic}`;
  throw new BusError("TARGET_NOT_FOUND", `${topic} has no artifacts topic; create it with \`${command}\``, {
    field: "topic",
  });
}

/** Uploads `content`, unless the topic has a recent copy. @internal */
export async function upload(
  link: Link,
  topic: TopicDescription,
  content: Blob,
  signal?: AbortSignal,
): Promise<Artifact> {
  if (topic.retentionBytes > 0 && content.size > topic.retentionBytes) {
    const limit = `the size limit of ${topic.topic} is ${topic.retentionBytes} bytes per partition`;
    const advice = `raise it with \`arqon topic alter ${topic.topic} --retention-bytes\``;
    throw invalid("artifact", `has ${content.size} bytes, ${limit}; ${advice}`);
  }
  const digest = sha256.create();
  for await (const chunk of chunksOf(content, signal)) digest.update(chunk);
  const writer = new ArtifactWriter(link, topic, digest.digest(), signal);
  return (await writer.find()) ?? (await writer.finish(await writer.writeChunks(content)));
}

/** Empty content has a chunk too, which provides its timestamp. */
async function* chunksOf(content: Blob, signal: AbortSignal | undefined): AsyncGenerator<Uint8Array> {
  for (let at = 0; at === 0 || at < content.size; at += ARTIFACT_CHUNK_SIZE) {
    yield new Uint8Array(await abortable(content.slice(at, at + ARTIFACT_CHUNK_SIZE).arrayBuffer(), signal));
  }
}

class ArtifactWriter {
  /** Its offset and time are not known yet. */
  private readonly artifact: Artifact;
  private readonly key: Uint8Array;

  constructor(
    private readonly link: Link,
    private readonly topic: TopicDescription,
    private readonly digest: Uint8Array,
    private readonly signal: AbortSignal | undefined,
  ) {
    this.key = encodePayload(hex(digest));
    const partition = partitionOf(this.key, topic.partitions.length, Partitioner.XXH3);
    this.artifact = { topic: topic.topic, partition, offset: 0, timeMs: 0, sha256: hex(digest) };
  }

  /** Looks for a recent copy. A seal without its manifest is either a duplicate or rejected. */
  async find(): Promise<Artifact | undefined> {
    const now = Date.now();
    for (const timeMs of [now, now - HALF_DAY_MS]) {
      try {
        const found = { ...this.artifact, offset: (await this.seal(timeMs)) - 1 };
        const { time_ms } = await new ArtifactReader(this.link, found, this.signal).manifest();
        if (now - time_ms <= HALF_DAY_MS) return { ...found, timeMs: time_ms };
      } catch (error) {
        const absent = ["UNKNOWN_PRODUCER", "UNKNOWN_OUTCOME", "DUPLICATE", "TARGET_NOT_FOUND"];
        if (!absent.includes(asBusError(error).code)) throw error;
      }
    }
    return undefined;
  }

  async writeChunks(content: Blob): Promise<Manifest> {
    const partition = Math.floor(Math.random() * this.topic.partitions.length);
    const writer = new PartitionWriter(this.link, this.topic, partition);
    const writes: Promise<Written>[] = [];
    try {
      for await (const payload of chunksOf(content, this.signal)) {
        const write = writer.write(
          encodeRecord({ type: 0, schema: CHUNK_SCHEMA, key: new Uint8Array(), headers: [], payload }),
        );
        // Avoid an unhandled rejection before it is awaited.
        write.catch(() => undefined);
        writes.push(write);
        const oldest = writes.at(-WRITER_BUFFER_SIZE / ARTIFACT_CHUNK_SIZE);
        if (oldest) await abortable(oldest, this.signal);
      }
      const written = await abortable(Promise.all(writes), this.signal);
      const time_ms = await this.timeOf(written[0]);
      return { sha256: this.artifact.sha256, size: content.size, time_ms, partition, chunks: rangesOf(written) };
    } finally {
      writer.stop();
    }
  }

  async finish(manifest: Manifest): Promise<Artifact> {
    const record = encodeRecord({
      type: 0,
      schema: MANIFEST_SCHEMA,
      key: this.key,
      headers: [],
      payload: encodePayload(manifest),
    });
    const artifact = { ...this.artifact, timeMs: manifest.time_ms };
    try {
      return { ...artifact, offset: await this.seal(Date.now(), record) };
    } catch {
      this.signal?.throwIfAborted();
      // Another client may have sealed the same content, so this copy does without. Any other error will recur.
      const writer = new PartitionWriter(this.link, this.topic, artifact.partition);
      return { ...artifact, offset: (await abortable(writer.write(record), this.signal)).offset };
    }
  }

  /** The response to a retry has no time. */
  private async timeOf({ partition, offset, timeMs }: Written): Promise<number> {
    if (timeMs > 0) return timeMs;
    const event = (await new ArtifactReader(this.link, this.artifact, this.signal).fetch(partition, offset, 1)).get(
      offset,
    );
    if (!event) throw badData(`${this.topic.topic}/${partition}/${offset} was written but cannot be read`);
    return event.timeMs;
  }

  /** Writes the seal for the half-day of `timeMs`, after `manifest` or alone. Returns the offset of the batch. */
  private async seal(timeMs: number, manifest?: Uint8Array): Promise<number> {
    const halfDay = new Uint8Array(8);
    new DataView(halfDay.buffer).setUint32(0, Math.floor(timeMs / HALF_DAY_MS), true);
    const producerId = sha256.create().update(this.digest).update(halfDay).digest().subarray(0, 16);
    // UUIDv8.
    const id = this.digest.slice(0, 16);
    id[6] = (id[6] & 0x0f) | 0x80;
    id[8] = (id[8] & 0x3f) | 0x80;
    const seal = encodeRecord({ id, type: 0, schema: SEAL_SCHEMA, key: this.key, headers: [], payload: this.key });
    const sequence = manifest ? 0 : 1;
    const batch = encodeBatch(manifest ? [manifest, seal] : [seal], { id: producerId, epoch: 0, sequence });
    const value = produceTo(this.topic, this.artifact.partition);
    try {
      return (await this.link.request({ $case: "produce", value }, "produced", this.signal, batch)).value.baseOffset;
    } catch (error) {
      const offset = asBusError(error).duplicates.find((known) => known.sequence === sequence)?.offset;
      if (offset === undefined) throw error;
      return offset;
    }
  }
}

function rangesOf(written: Written[]): Manifest["chunks"] {
  const ranges: Manifest["chunks"] = [];
  for (const { offset } of written) {
    const last = ranges.at(-1);
    if (last && last[0] + last[1] === offset) last[1] += 1;
    else ranges.push([offset, 1]);
  }
  return ranges;
}
