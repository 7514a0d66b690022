// Web Crypto cannot hash incrementally, and pages that are served over plain HTTP do not have it.
import { sha256 } from "@noble/hashes/sha2.js";
import {
  artifactName,
  CHUNK_SCHEMA,
  MANIFEST_SCHEMA,
  parseManifest,
  type Artifact,
  type Manifest,
} from "./artifact.js";
import { decodeBatches, hex } from "./batch.js";
import { asBusError, BusError } from "./error.js";
import type { BusEvent } from "./event.js";
import { PAYLOAD_SIZE_MAX } from "./limits.js";
import type { Link } from "./link.js";

/** Downloads one artifact. @internal */
export class ArtifactReader {
  constructor(
    private readonly link: Link,
    private readonly artifact: Artifact,
    private readonly signal: AbortSignal | undefined,
  ) {}

  async manifest(): Promise<Manifest> {
    const { partition, offset } = this.artifact;
    const event = (await this.fetch(partition, offset, 1)).get(offset);
    const manifest = event?.schema === MANIFEST_SCHEMA ? parseManifest(event.text()) : undefined;
    if (!manifest) throw this.damaged("there is no manifest at its offset");
    if (manifest.sha256 !== this.artifact.sha256)
      throw this.damaged("the manifest at its offset belongs to another artifact");
    return manifest;
  }

  async content(): Promise<Blob> {
    const { size, partition, chunks } = await this.manifest();
    const digest = sha256.create();
    // A browser may move blobs to disk.
    const parts: Blob[] = [];
    let unreadSize = size;
    let fetched = new Map<number, BusEvent>();
    for (const [first, count] of chunks) {
      for (let offset = first; offset < first + count && unreadSize >= 0; offset++) {
        if (!fetched.has(offset))
          fetched = await this.fetch(partition, offset, Math.min(unreadSize + 1, PAYLOAD_SIZE_MAX));
        const chunk = fetched.get(offset);
        if (chunk?.schema !== CHUNK_SCHEMA) throw this.damaged(`there is no chunk at offset ${offset}`);
        digest.update(chunk.payload);
        parts.push(new Blob([chunk.payload as BlobPart]));
        unreadSize -= chunk.payload.length;
      }
    }
    if (unreadSize !== 0 || hex(digest.digest()) !== this.artifact.sha256)
      throw this.damaged("the SHA-256 of its content does not match");
    return new Blob(parts);
  }

  /** Events of the artifact's topic by offset: at least the batch at `offset`, if there is one. */
  async fetch(partition: number, offset: number, bytesMax: number): Promise<Map<number, BusEvent>> {
    const { topic } = this.artifact;
    const cursor = { topic, partition, offset, topicId: new Uint8Array(), recoveries: 0 };
    // A new leader must not hide what was just uploaded.
    const value = { ...cursor, bytesMax, waitMs: 0, linearizable: true, jobs: [], acceptsGaps: false };
    try {
      const { batches, releaseCredit } = await this.link.request({ $case: "fetch", value }, "fetched", this.signal);
      releaseCredit();
      const events = [...decodeBatches(batches, topic, partition)].flatMap((batch) => batch.events());
      return new Map(events.map((event) => [event.offset, event]));
    } catch (cause) {
      const { code } = asBusError(cause);
      if (code !== "OFFSET_OUT_OF_RANGE" && code !== "TARGET_NOT_FOUND") throw cause;
      const reason = "no retained job or result references it, or its topic was deleted";
      throw new BusError("TARGET_NOT_FOUND", `${artifactName(this.artifact)} no longer exists: ${reason}`, { cause });
    }
  }

  private damaged(problem: string): BusError {
    return new BusError("DAMAGED", `${artifactName(this.artifact)} is damaged: ${problem}`);
  }
}
