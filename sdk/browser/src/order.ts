import type { Layout } from "./wire.js";

interface Reading {
  /** The next event to deliver. */
  next: number;
  /** Undefined until the first response; empty if the partition's log has recorded none. */
  layouts: readonly Layout[] | undefined;
  /** The highest partition count whose mark delivery has passed. */
  passed: number;
}

/** Why an event cannot be delivered yet: another partition must report its layouts, or be read further. */
export type Blocker = { unknownMark: number } | { unread: number };

/**
 * Preserves per-key order for a subscription when partitions are added to its topic.
 *
 * Adding partitions can move a key to another partition. Each partition reports a mark: the offset from which its
 * records were written with a given partition count (a layout). Records after a mark are delivered only after all
 * records before the marks of the other partitions.
 */
export class Order {
  private readonly readings = new Map<number, Reading>();

  /** `firstCount` is the topic's initial partition count; no key has moved among those partitions. */
  constructor(
    private readonly grows: boolean,
    private readonly firstCount: number,
  ) {}

  /** The highest partition count that any partition has reported. */
  get partitionCount(): number {
    return Math.max(0, ...this.counts());
  }

  begin(partition: number, next: number): void {
    this.readings.set(partition, { next, layouts: undefined, passed: 0 });
  }

  learn(partition: number, layouts: readonly Layout[]): void {
    const reading = this.readings.get(partition);
    // Responses may arrive out of order, and layouts are never removed.
    if (reading && (reading.layouts?.length ?? -1) < layouts.length) reading.layouts = layouts;
  }

  /** Records that the events from `from` to `next` are delivered. */
  pass(partition: number, from: number, next: number): void {
    const reading = this.readings.get(partition);
    if (!reading) return;
    reading.next = next;
    reading.passed = Math.max(reading.passed, countAt(reading, from));
  }

  /** The first offset after `offset` at which events may have to wait. */
  markAfter(partition: number, offset: number): number {
    return this.readings.get(partition)?.layouts?.find((layout) => layout.offset > offset)?.offset ?? Infinity;
  }

  /** What blocks delivery of `partition` from `offset` on, if anything. */
  blocker(partition: number, offset: number): Blocker | undefined {
    const reading = this.readings.get(partition);
    const count = reading ? countAt(reading, offset) : 0;
    if (count <= Math.max(reading?.passed ?? 0, this.firstCount)) return undefined;
    // The lowest partition is the oldest, so its layouts show whether the topic ever had fewer partitions.
    const lowest = Math.min(...this.readings.keys());
    if (!this.readings.get(lowest)?.layouts) return { unknownMark: lowest };
    // A key may have moved here from any partition of the previous layout. No key moved within the first layout.
    const previous = Math.max(0, ...this.counts().filter((known) => known < count));
    for (let other = 0; other < previous; other++) {
      const its = this.readings.get(other);
      if (other === partition || (!its && !this.grows)) continue;
      if (!its) return { unread: other };
      const mark = its.layouts?.find((layout) => layout.partitionCount >= count);
      if (!mark) return { unknownMark: other };
      if (its.next < mark.offset) return { unread: other };
    }
    return undefined;
  }

  private counts(): number[] {
    return [...this.readings.values()].flatMap(({ layouts }) => layouts?.map((layout) => layout.partitionCount) ?? []);
  }
}

/** The partition count with which the record at `offset` was written; 0 if it is not known. */
function countAt({ layouts }: Reading, offset: number): number {
  return layouts?.findLast((layout) => layout.offset <= offset)?.partitionCount ?? 0;
}
