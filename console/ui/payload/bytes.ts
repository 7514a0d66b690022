/** Recognizes and prints binary data. */
import type { Schemas } from "../api";

export type Bytes = Uint8Array<ArrayBuffer>;

/** Only formats that cannot contain scripts. SVG and HTML are shown as text. */
const SIGNATURES: [RegExp, string][] = [
  [/^\x89PNG\r\n/, "image/png"],
  [/^\xff\xd8\xff/, "image/jpeg"],
  [/^GIF8[79]a/, "image/gif"],
  [/^RIFF.{4}WEBP/s, "image/webp"],
  [/^RIFF.{4}WAVE/s, "audio/wav"],
  [/^OggS/, "audio/ogg"],
  [/^fLaC/, "audio/flac"],
  [/^(ID3[^ -~]|\xff[\xfb\xf3\xf2])/, "audio/mpeg"],
];

export function mediaType(bytes: Bytes): string | undefined {
  const start = String.fromCharCode(...bytes.subarray(0, 12));
  return SIGNATURES.find(([signature]) => signature.test(start))?.[1];
}

export function fromBase64(text: string): Bytes {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

/** The image or sound in a string of base64 or a data URL, if it has one. */
export function embeddedMedia(text: string): Bytes | undefined {
  const encoded = text.replace(/^data:[\w/+.-]+;base64,/, "");
  try {
    return encoded.length > 32 && mediaType(fromBase64(encoded.slice(0, 16))) ? fromBase64(encoded) : undefined;
  } catch {
    return undefined;
  }
}

export function payloadOf(event: Schemas["EventSummary"]): Bytes {
  return event.payload_base64 === undefined
    ? new TextEncoder().encode(event.payload)
    : fromBase64(event.payload_base64);
}

const ARRAY_TYPES = {
  f4: Float32Array,
  f8: Float64Array,
  i1: Int8Array,
  i2: Int16Array,
  i4: Int32Array,
  i8: BigInt64Array,
  u1: Uint8Array,
  u2: Uint16Array,
  u4: Uint32Array,
  u8: BigUint64Array,
};

/** The numbers of a raw NumPy array, as the Python SDK sends it, four on a line. */
export function arrayLines(event: Schemas["Event"]): string[] | undefined {
  const [dtype, shape] = [event.headers["arqonbus-dtype"], event.headers["arqonbus-shape"]];
  const name = /^[<|](f[48]|[iu][1248])$/.exec(dtype ?? "")?.[1] as keyof typeof ARRAY_TYPES | undefined;
  if (!name || event.payload_size === null || event.payload_size % Number(name[1]) !== 0) return undefined;
  const numbers = Array.from<number | bigint>(new ARRAY_TYPES[name](payloadOf(event).slice().buffer));
  const text = (number: number | bigint): string =>
    String(name === "f4" ? Number(Number(number).toPrecision(9)) : number);
  const lines = Array.from({ length: Math.ceil(numbers.length / 4) }, (_, line) =>
    numbers
      .slice(4 * line, 4 * line + 4)
      .map(text)
      .join(", "),
  );
  return [`${name}[${shape ?? ""}]`, ...lines];
}

/** Returns `undefined` if the bytes are not UTF-8. */
export function asText(bytes: Bytes): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

export function hex(bytes: Bytes): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

export function hexLines(bytes: Bytes, width = 16): string[] {
  return Array.from({ length: Math.ceil(bytes.length / width) }, (_, line) => {
    const row = bytes.subarray(line * width, (line + 1) * width);
    const text = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    return `${(line * width).toString(16).padStart(6, "0")}  ${hex(row).padEnd(width * 3)} ${text}`;
  });
}

/** One line for a list. */
export function preview(event: Schemas["EventSummary"]): string {
  if (event.tombstone) return "(tombstone)";
  if (event.payload_artifact) return "(large payload)";
  const bytes = event.payload === undefined ? payloadOf(event) : undefined;
  return bytes ? (mediaType(bytes) ?? hex(bytes.subarray(0, 48))) : (event.payload ?? "");
}

export function keyOf({ key, key_base64 }: { key?: string; key_base64?: string }): string {
  return key ?? hex(fromBase64(key_base64 ?? ""));
}
