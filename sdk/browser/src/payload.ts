import { BusError, invalid } from "./error.js";

const encoder = new TextEncoder();

/** Bytes are sent as they are and text as UTF-8; everything else is sent as JSON. */
export type Payload = string | number | boolean | object | null;

/** The bytes of a string or binary value; `undefined` for other values. @internal */
export function bytesOf(value: unknown): Uint8Array | undefined {
  if (typeof value === "string") return value ? encoder.encode(value) : new Uint8Array();
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  return undefined;
}

/** @internal */
export function encodePayload(payload: unknown): Uint8Array {
  return bytesOf(payload) ?? encoder.encode(encodeJson(payload));
}

/** @internal */
export function encodeJson(payload: unknown): string {
  const kind = Object.prototype.toString.call(payload).slice(8, -1);
  let text: unknown;
  try {
    text = JSON.stringify(payload, (name, value: unknown) => {
      if (typeof value !== "number" || Number.isFinite(value)) return value;
      const location = name && ` in ${JSON.stringify(name)}`;
      throw invalid("payload", `has ${String(value)}${location}, which JSON cannot represent`);
    });
  } catch (error) {
    if (error instanceof BusError) throw error;
    throw invalid("payload", `is not valid JSON: ${(error as Error).message.split("\n", 1)[0]}`);
  }
  // JSON would encode a function as nothing, and a file, map or set as an empty object.
  if (typeof text === "string" && (text !== "{}" || kind === "Object")) return text;
  throw invalid("payload", `is ${kind}; pass text, bytes or a JSON-serializable value`);
}
