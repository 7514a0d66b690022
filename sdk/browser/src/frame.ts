import { badData } from "./error.js";
import { Frame } from "./wire.js";

/** The request or response in a frame. */
export type Body = NonNullable<Frame["body"]>;

/** A frame as one message: `4 size of the rest | 4 size of the header | header | batches`. */
export function encodeFrame(frame: Frame, batches: Uint8Array = new Uint8Array()): Uint8Array<ArrayBuffer> {
  const header = Frame.encode(frame).finish();
  const message = new Uint8Array(8 + header.length + batches.length);
  const sizes = new DataView(message.buffer);
  sizes.setUint32(0, message.length - 4, true);
  sizes.setUint32(4, header.length, true);
  message.set(header, 8);
  message.set(batches, 8 + header.length);
  return message;
}

/** Decodes a message. The batches are a view of it, not a copy. */
export function decodeFrame(message: Uint8Array): { frame: Frame; batches: Uint8Array } {
  const sizes = new DataView(message.buffer, message.byteOffset, message.length);
  if (message.length < 8 || sizes.getUint32(0, true) !== message.length - 4)
    throw badData("a message is not a valid frame");
  const end = 8 + sizes.getUint32(4, true);
  if (end > message.length) throw badData("a frame header is truncated");
  return { frame: Frame.decode(message.subarray(8, end)), batches: message.subarray(end) };
}
