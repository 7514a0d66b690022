import type { BusEvent } from "./event.js";
import { ErrorCode } from "./codes.js";
import type { BlockedRecord, Duplicate, Error as WireError } from "./wire.js";

/** An error code: one from a server (see docs/reference/protocol.md), or one of this library's own. */
export type BusErrorCode =
  | Exclude<keyof typeof ErrorCode, "UNSPECIFIED">
  /** No Shield or console answers at the URL. */
  | "UNREACHABLE"
  | "CONNECTION_LOST"
  /** The client was closed. */
  | "CLOSED"
  /** An argument is invalid and nothing was sent; `field` names it. */
  | "INVALID"
  /** A server sent malformed data. */
  | "BAD_DATA"
  /** The payload is stored as an artifact, which this library does not load. */
  | "LARGE_PAYLOAD"
  /** The job's result reports a failure; it is in `result`. */
  | "JOB_FAILED"
  /** The job has ended without a result. */
  | "NO_RESULT"
  /** The job has started over, so the items that it has yielded do not count. */
  | "RESTARTED";

/** @internal */
export interface Details {
  field?: string;
  retryAfterMs?: number;
  logStart?: number;
  exact?: BusErrorCode;
  duplicates?: Duplicate[];
  blocked?: BlockedRecord[];
  closeCode?: number;
  cause?: unknown;
  result?: BusEvent;
}

/** Every error that this library throws, except the reasons of abort signals. The message is one line. */
export class BusError extends Error {
  override readonly name = "BusError";
  readonly code: BusErrorCode;
  /** The argument, header or name at fault, where there is one. */
  readonly field: string;
  /** More specific than `code` for a rejected token or a quota, such as `TOKEN_EXPIRED` or `QUOTA_EXCEEDED`. */
  readonly exact: BusErrorCode;
  /** The retry delay that the server asks for, or 0. */
  readonly retryAfterMs: number;
  /** With `OFFSET_OUT_OF_RANGE`: the earliest retained offset. */
  readonly logStart: number | undefined;
  /** The WebSocket close code, if the Shield closed the connection. */
  readonly closeCode: number | undefined;
  /** With `JOB_FAILED`: the result, written by the worker or by the bus. */
  readonly result: BusEvent | undefined;
  /** @internal */
  readonly duplicates: Duplicate[];
  /** @internal */
  readonly blocked: BlockedRecord[];

  /** @internal */
  constructor(code: BusErrorCode, message: string, details: Details = {}) {
    super(message, details.cause === undefined ? undefined : { cause: details.cause });
    this.code = code;
    this.field = details.field ?? "";
    this.exact = details.exact ?? code;
    this.retryAfterMs = details.retryAfterMs ?? 0;
    this.logStart = details.logStart;
    this.closeCode = details.closeCode;
    this.result = details.result;
    this.duplicates = details.duplicates ?? [];
    this.blocked = details.blocked ?? [];
  }
}

/** @internal */
export function invalid(field: string, reason: string): BusError {
  return new BusError("INVALID", `${field} ${reason}`, { field });
}

/** @internal */
export function badData(problem: string): BusError {
  return new BusError("BAD_DATA", problem);
}

/** Converts a server's error response. @internal */
export function fromWire(error: WireError): BusError {
  const code = codeName(error.code) ?? "INTERNAL_ERROR";
  return new BusError(code, error.message, {
    field: error.field,
    retryAfterMs: error.retryAfterMs,
    duplicates: error.duplicates,
    blocked: error.blocked,
    ...(code === "OFFSET_OUT_OF_RANGE" && { logStart: error.logStart }),
    exact: codeName(error.exact) ?? code,
  });
}

/** @internal */
export function codeName(code: ErrorCode): BusErrorCode | undefined {
  const name = (Object.keys(ErrorCode) as (keyof typeof ErrorCode)[]).find((name) => ErrorCode[name] === code);
  return name === "UNSPECIFIED" ? undefined : name;
}

/** Wraps any thrown value as a `BusError`. @internal */
export function asBusError(thrown: unknown): BusError {
  if (thrown instanceof BusError) return thrown;
  return new BusError("BAD_DATA", thrown instanceof Error ? thrown.message : String(thrown), { cause: thrown });
}
