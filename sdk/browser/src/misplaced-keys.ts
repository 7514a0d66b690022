/** Finds a key in a compacted topic whose Kafka producers may put it in any partition. */
import { decodeBatches } from "./batch.js";
import { Partitioner } from "./codes.js";
import { FETCH_SIZE } from "./limits.js";
import type { Link } from "./link.js";
import type { TopicDescription } from "./wire.js";

/** The partitions other than `usual` in which `key` has a value. @internal */
export async function otherPartitionsOf(
  link: Link,
  topic: TopicDescription,
  key: Uint8Array,
  usual: number,
  signal?: AbortSignal,
): Promise<number[]> {
  if (!topic.compaction || topic.placesKeys || topic.partitioner !== Partitioner.MURMUR2) return [];
  const wanted = new TextDecoder().decode(key);
  const found: number[] = [];
  for (const { partition, recoveries } of topic.partitions) {
    const source = { topic: topic.topic, partition, topicId: topic.topicId, recoveries };
    if (partition !== usual && (await hasValue(link, source, wanted, signal))) found.push(partition);
  }
  return found;
}

interface Source {
  topic: string;
  partition: number;
  topicId: Uint8Array;
  recoveries: number;
}

async function hasValue(link: Link, source: Source, key: string, signal?: AbortSignal): Promise<boolean> {
  const offsetAt = async ($case: "earliest" | "latest"): Promise<number> => {
    const value = { ...source, at: { $case, value: true } };
    return (await link.request({ $case: "listOffsets", value }, "offsetsListed", signal)).value.offset;
  };
  let end = await offsetAt("latest");
  for (let offset = await offsetAt("earliest"); offset < end;) {
    const limits = { bytesMax: FETCH_SIZE, waitMs: 0, linearizable: false, jobs: [], acceptsGaps: true };
    const fetched = await link.request({ $case: "fetch", value: { ...source, offset, ...limits } }, "fetched", signal);
    fetched.releaseCredit();
    const batches = [...decodeBatches(fetched.batches, source.topic, source.partition)];
    if (batches.some((batch) => batch.events().some((event) => event.key === key && !event.isTombstone))) return true;
    // A pass may have left only a later value of the key.
    end = Math.max(end, fetched.value.compactedEnd);
    offset = batches.at(-1)?.next ?? end;
  }
  return false;
}
