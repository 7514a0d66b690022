/**
 * Record batches, as specified in docs/reference/format.md.
 *
 * A batch is `header, 128 bytes | stamps | records`.
 * A record is `32 bytes | schema | key | headers | extension | payload`.
 */
import { decompress } from "fzstd";
import { decompressBlock } from "lz4js";
import { crc32 } from "./checksum.js";
import { badData, invalid, type BusError } from "./error.js";
import { BusEvent, TOMBSTONE_HEADER, hasTombstoneForm, type Cause } from "./event.js";
import {
  BATCH_RECORDS_SIZE_MAX,
  HEADER_COUNT_MAX,
  HEADER_NAME_SIZE_MAX,
  HEADER_VALUE_SIZE_MAX,
  KEY_SIZE_MAX,
  PAYLOAD_SIZE_MAX,
  SCHEMA_SIZE_MAX,
} from "./limits.js";
import { OUTCOMES } from "./outcome.js";
import { RecordExtension, Stamps } from "./wire.js";

const HEADER_SIZE = 128;
const RECORD_SIZE_MIN = 32;
const MAGIC = 0x42515241; // "ARQB"
const VERSION = 1;
const DATA = 1;

const encoder = new TextEncoder();
const decoder = new TextDecoder();
const EMPTY = new Uint8Array();
const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

/** Random bytes for ids. One call for each id would cost more than encoding its event. */
const randomness = new Uint8Array(256 * 16);
let randomAt = randomness.length;

/** An event to encode. */
export interface NewRecord {
  /** A new UUIDv7 by default. */
  id?: Uint8Array;
  type: number;
  schema: string;
  key: Uint8Array;
  headers: [string, string][];
  payload: Uint8Array;
}

/** The producer id, epoch and sequence number by which the broker deduplicates a batch. */
export interface ProducerStamp {
  id: Uint8Array;
  epoch: number;
  sequence: number;
}

export function encodeRecord(record: NewRecord, payloadSizeMax = PAYLOAD_SIZE_MAX): Uint8Array {
  const schema = record.schema ? encoder.encode(record.schema) : EMPTY;
  const isTombstone = hasTombstoneForm({ headers: Object.fromEntries(record.headers), payload: record.payload });
  const stored = isTombstone ? record.headers.filter(([name]) => name !== TOMBSTONE_HEADER) : record.headers;
  const extension = isTombstone ? RecordExtension.encode({ nullPayload: true }).finish() : EMPTY;
  const headers = stored.map(([name, value]) => [name, encoder.encode(name), encoder.encode(value)] as const);
  atMost("payload", record.payload.length, payloadSizeMax);
  atMost("key", record.key.length, KEY_SIZE_MAX);
  atMost("schema", schema.length, SCHEMA_SIZE_MAX);
  if (headers.length > HEADER_COUNT_MAX)
    throw invalid("headers", `has ${headers.length} entries, the limit is ${HEADER_COUNT_MAX}`);
  let size = RECORD_SIZE_MIN + schema.length + record.key.length + extension.length + record.payload.length;
  for (const [header, name, value] of headers) {
    atMost(`header ${JSON.stringify(header)}`, value.length, HEADER_VALUE_SIZE_MAX);
    atMost("the name of a header", name.length, HEADER_NAME_SIZE_MAX);
    size += 6 + name.length + value.length;
  }
  const bytes = new Uint8Array(size);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, size - 4, true);
  view.setUint8(4, record.type);
  view.setUint16(6, schema.length, true);
  view.setUint16(8, record.key.length, true);
  view.setUint16(10, headers.length, true);
  view.setUint32(12, extension.length, true);
  bytes.set(record.id ?? newId(), 16);
  let at = RECORD_SIZE_MIN;
  const put = (part: Uint8Array): void => {
    bytes.set(part, at);
    at += part.length;
  };
  put(schema);
  put(record.key);
  for (const [, name, value] of headers) {
    view.setUint16(at, name.length, true);
    view.setUint32(at + 2, value.length, true);
    at += 6;
    put(name);
    put(value);
  }
  put(extension);
  put(record.payload);
  return bytes;
}

function atMost(field: string, size: number, limit: number): void {
  if (size > limit) throw tooLarge(field, size, limit);
}

export function tooLarge(field: string, size: number, limit: number): BusError {
  const advice = field === "payload" ? "; store large data as an artifact (putArtifact)" : "";
  return invalid(field, `has ${size} bytes, the limit is ${limit}${advice}`);
}

/** UUIDv7. */
function newId(): Uint8Array {
  if (randomAt === randomness.length) {
    crypto.getRandomValues(randomness);
    randomAt = 0;
  }
  const id = randomness.slice(randomAt, (randomAt += 16));
  for (let at = 5, time = Date.now(); at >= 0; at--, time = Math.floor(time / 256)) id[at] = time % 256;
  id[6] = (id[6] & 0x0f) | 0x70;
  id[8] = (id[8] & 0x3f) | 0x80;
  return id;
}

export function encodeBatch(records: readonly Uint8Array[], producer: ProducerStamp): Uint8Array {
  const size = records.reduce((sum, record) => sum + record.length, HEADER_SIZE);
  const batch = new Uint8Array(size);
  let at = HEADER_SIZE;
  for (const record of records) {
    batch.set(record, at);
    at += record.length;
  }
  const header = new DataView(batch.buffer);
  header.setUint32(0, MAGIC, true);
  header.setUint8(4, VERSION);
  header.setUint8(5, DATA);
  header.setUint32(8, size, true);
  header.setUint32(16, size - HEADER_SIZE, true);
  header.setUint32(20, records.length, true);
  header.setUint32(24, crc32(batch.subarray(HEADER_SIZE)), true);
  header.setUint32(36, producer.epoch, true);
  batch.set(producer.id, 40);
  header.setBigUint64(56, BigInt(producer.sequence), true);
  header.setUint32(124, crc32(batch.subarray(0, 124)), true);
  return batch;
}

/** A fetched batch. */
export interface Batch {
  baseOffset: number;
  /** The offset after its last record. */
  next: number;
  /** Decodes the records. */
  events: () => BusEvent[];
}

/** Decodes the consecutive batches of a response. */
export function* decodeBatches(bytes: Uint8Array, topic: string, partition: number): Generator<Batch> {
  while (bytes.length > 0) {
    const batch = decodeBatch(bytes, topic, partition);
    yield batch;
    bytes = bytes.subarray(batch.size);
  }
}

function decodeBatch(bytes: Uint8Array, topic: string, partition: number): Batch & { size: number } {
  const header = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  if (bytes.length < HEADER_SIZE || header.getUint32(0, true) !== MAGIC) throw badData("a batch has an invalid header");
  if (crc32(bytes.subarray(0, 124)) !== header.getUint32(124, true)) throw badData("the header of a batch is damaged");
  if (header.getUint8(4) !== VERSION)
    throw badData(`a batch has version ${header.getUint8(4)}, this library supports only 1`);
  const size = header.getUint32(8, true);
  const recordsAt = HEADER_SIZE + header.getUint32(12, true);
  if (size > bytes.length || recordsAt > size) throw badData("a batch is truncated");
  const baseOffset = Number(header.getBigUint64(72, true));
  const count = header.getUint32(20, true);
  const events = (): BusEvent[] => {
    const stored = bytes.subarray(recordsAt, size);
    if (crc32(stored) !== header.getUint32(24, true)) throw badData(`${topic}/${partition}/${baseOffset} is damaged`);
    const records = decompressed(stored, header.getUint8(6), header.getUint32(16, true));
    const stamps = recordsAt > HEADER_SIZE ? Stamps.decode(bytes.subarray(HEADER_SIZE, recordsAt)) : undefined;
    const timeMs = Number(header.getBigUint64(64, true));
    const events = [];
    for (let index = 0, at = 0; index < count; index++) {
      const [fields, next] = decodeRecord(records, at);
      const cause = stamps && causeOf(stamps, index);
      events.push(new BusEvent({ topic, partition, offset: baseOffset + index, timeMs, cause, ...fields }));
      at = next;
    }
    return events;
  };
  return { baseOffset, next: baseOffset + count, events, size };
}

function decompressed(stored: Uint8Array, compression: number, size: number): Uint8Array {
  if (compression === 0) return stored;
  if (size > BATCH_RECORDS_SIZE_MAX) throw badData("a batch exceeds the size limit");
  const records = new Uint8Array(size);
  if (compression === 1) {
    if (decompressBlock(stored, records, 0, stored.length, 0) !== size)
      throw badData("an LZ4 block has the wrong size");
    return records;
  }
  if (compression === 2) return decompress(stored, records);
  throw badData(`a batch uses the unsupported compression ${compression}`);
}

type RecordFields = Pick<BusEvent, "id" | "type" | "key" | "schema" | "headers" | "payload">;

function decodeRecord(records: Uint8Array, start: number): [RecordFields, number] {
  const cut = badData.bind(undefined, "a record is truncated");
  if (start + RECORD_SIZE_MIN > records.length) throw cut();
  const view = new DataView(records.buffer, records.byteOffset, records.length);
  const end = start + 4 + view.getUint32(start, true);
  if (end > records.length) throw cut();
  let at = start + RECORD_SIZE_MIN;
  const take = (size: number): Uint8Array => {
    at += size;
    if (at > end) throw cut();
    return records.subarray(at - size, at);
  };
  const text = (size: number): string => (size > 0 ? decoder.decode(take(size)) : "");
  const schema = text(view.getUint16(start + 6, true));
  const key = text(view.getUint16(start + 8, true));
  const headers: [string, string][] = [];
  for (let count = view.getUint16(start + 10, true); count > 0; count--) {
    const sizes = at;
    take(6);
    const [name, value] = [text(view.getUint16(sizes, true)), text(view.getUint32(sizes + 2, true))];
    headers.push([name, value]);
  }
  const extension = take(view.getUint32(start + 12, true));
  const content = { headers: Object.fromEntries(headers), payload: take(end - at) };
  if (content.payload.length === 0 && hasNullPayload(extension)) {
    content.headers[TOMBSTONE_HEADER] = "true";
  } else if (hasTombstoneForm(content)) {
    // Another client stored this header with an empty value. A copy of the event must not delete its key.
    Reflect.deleteProperty(content.headers, TOMBSTONE_HEADER);
  }
  const id = hex(records.subarray(start + 16, start + 32)).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  return [{ id, type: records[start + 4], key, schema, ...content }, end];
}

/** As in the Spine, a malformed extension has no effect. */
function hasNullPayload(extension: Uint8Array): boolean {
  try {
    return RecordExtension.decode(extension).nullPayload;
  } catch {
    return false;
  }
}

export function hex(bytes: Uint8Array): string {
  return bytes.reduce((text, byte) => text + HEX[byte], "");
}

function causeOf(stamps: Stamps, index: number): Cause | undefined {
  const stamp = stamps.stamps[index] as Stamps["stamps"][number] | undefined;
  const source = stamps.sources[stamp?.source ?? -1] as Stamps["sources"][number] | undefined;
  if (!stamp || !source) throw badData("the broker metadata of a batch does not match its records");
  if (!source.topic) return undefined;
  const { topic, partition, group, operatorId: operator, operatorVersion, replayId: replay } = source;
  // Use the job's original offset, in case it was delivered from another one.
  const offset = stamp.first ?? stamp.offset;
  const topicId = hex(source.topicId);
  const cause = { topic, topicId, partition, offset, group, operator, operatorVersion, attempt: stamp.attempt, replay };
  const outcome = stamp.outcome > 0 ? OUTCOMES.at(stamp.outcome - 1) : undefined;
  return outcome ? { ...cause, outcome } : cause;
}

/** Makes an encoded record a plain event. */
export function clearType(record: Uint8Array): void {
  record[4] = 0;
}
