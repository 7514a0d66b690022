/** The events of a stream, as specified in docs/reference/protocol.md. */
import { invalid } from "./error.js";
import { partitionOf } from "./hash.js";
import { KEY_SIZE_MAX } from "./limits.js";
import { encodePayload } from "./payload.js";
import type { TopicDescription } from "./wire.js";

/** The numbers of `EventType` in event.proto. */
export const START = 3;
export const CHUNK = 4;
export const END = 5;

/** The prefix of reserved header names. */
export const PREFIX = "arqonbus-stream-";
export const NUMBER_HEADER = `${PREFIX}number`;
export const RESUMED_HEADER = `${PREFIX}resumed`;
export const ERROR_HEADER = `${PREFIX}error`;

/** The key of a stream's events. */
export function streamKey(id: unknown): Uint8Array {
  if (typeof id !== "string") throw invalid("stream", "id must be a string");
  const key = encodePayload(id);
  if (key.length > 0 && key.length <= KEY_SIZE_MAX) return key;
  throw invalid("stream", `id has ${key.length} bytes, it must have 1 to ${KEY_SIZE_MAX}`);
}

/** @internal */
export function checkStreamsTopic(topic: TopicDescription): void {
  if (topic.class === "streams") return;
  throw invalid(
    "topic",
    `"${topic.topic}" has class ${topic.class}; streams need a streams topic, such as lab.streams`,
  );
}

/** The partitions that may hold a stream, current mapping first. It stays in its own when others are added. @internal */
export function candidatePartitions(topic: TopicDescription, key: Uint8Array): number[] {
  const candidates = new Set<number>();
  const { length } = topic.partitions;
  for (let count = length; count >= Math.min(topic.firstPartitionCount || length, length); count--) {
    candidates.add(partitionOf(key, count, topic.partitioner));
  }
  return [...candidates];
}
