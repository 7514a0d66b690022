/** Artifact names and manifests, as specified in docs/reference/protocol.md. */
import { invalid } from "./error.js";

export const ARTIFACTS_HEADER = "arqonbus-artifacts";
export const CHUNK_SCHEMA = "arqonbus.artifact.chunk.v1";
export const MANIFEST_SCHEMA = "arqonbus.artifact.manifest.v1";
export const SEAL_SCHEMA = "arqonbus.artifact.seal.v1";

/** Where an artifact's manifest is, when its first chunk was written, and its SHA-256 in hex. */
export interface Artifact {
  topic: string;
  partition: number;
  offset: number;
  timeMs: number;
  sha256: string;
}

export interface Manifest {
  sha256: string;
  size: number;
  time_ms: number;
  partition: number;
  chunks: [first: number, count: number][];
}

export function artifactName({ topic, partition, offset, timeMs, sha256 }: Artifact): string {
  return `artifact:v1:${topic}:${partition}:${offset}:${timeMs}:${sha256}`;
}

export function parseArtifact(name: string): Artifact {
  const parts = /^artifact:v1:([^:\s]+):(\d{1,9}):(\d{1,15}):(\d{1,15}):([0-9a-fA-F]{64})$/.exec(name);
  if (!parts)
    throw invalid("artifact", `is ${JSON.stringify(name)}, expected artifact:v1:TOPIC:PARTITION:OFFSET:TIME:SHA256`);
  const [partition, offset, timeMs] = parts.slice(2, 5).map(Number);
  return { topic: parts[1], partition, offset, timeMs, sha256: parts[5].toLowerCase() };
}

/** Returns `undefined` if the manifest is malformed. */
export function parseManifest(text: string): Manifest | undefined {
  try {
    const manifest = JSON.parse(text) as Manifest;
    const { size, time_ms, partition, chunks } = manifest;
    const numbers = [size, time_ms, partition, ...chunks.flatMap(([first, count]) => [first, count])];
    return numbers.every((number) => Number.isSafeInteger(number) && number >= 0) ? manifest : undefined;
  } catch {
    return undefined;
  }
}
