import { hex } from "./batch.js";
import { invalid } from "./error.js";

/** The next event of one partition. */
export interface Cursor {
  offset: number;
  /** How often the partition was recovered after a permanent loss of quorum. A recovery may reuse offsets. */
  recoveries: number;
}

/** A subscription's offsets in a topic. All clients use the same text form: `v1:TOPIC:ID:OFFSETS`. */
export class Position {
  readonly cursors = new Map<number, Cursor>();

  constructor(
    readonly topic: string,
    readonly topicId: Uint8Array,
  ) {}

  static parse(text: string): Position {
    const [version, topic, id, cursors, ...rest] = text.trim().split(":");
    if (version !== "v1" || !cursors || rest.length > 0 || !/^([0-9a-f]{32})?$/i.test(id)) {
      throw invalid("from", `is ${JSON.stringify(text)}, which is not a subscription position`);
    }
    const position = new Position(
      topic,
      Uint8Array.from(id.match(/../g) ?? [], (byte) => parseInt(byte, 16)),
    );
    cursors.split(",").forEach((cursor, partition) => {
      if (!cursor) return;
      const [, offset, recoveries] = /^(\d+)(?:r(\d+))?$/.exec(cursor) ?? [];
      if (!offset) throw invalid("from", `has the invalid offset ${JSON.stringify(cursor)}`);
      position.cursors.set(partition, { offset: Number(offset), recoveries: Number(recoveries || 0) });
    });
    return position;
  }

  toString(): string {
    const cursors = Array.from({ length: Math.max(-1, ...this.cursors.keys()) + 1 }, (_, partition) => {
      const cursor = this.cursors.get(partition);
      return cursor ? `${cursor.offset}${cursor.recoveries ? `r${cursor.recoveries}` : ""}` : "";
    });
    return `v1:${this.topic}:${hex(this.topicId)}:${cursors.join()}`;
  }
}
