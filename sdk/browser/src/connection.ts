import { asBusError, badData, BusError, fromWire } from "./error.js";
import { decodeFrame, encodeFrame, type Body } from "./frame.js";
import { BUFFERED_POLL_MS, BUFFERED_SIZE_MAX, CREDIT_HELD_SIZE_MAX, CREDIT_SIZE, HANDSHAKE_MS_MAX } from "./limits.js";
import { sleep } from "./retry.js";
import { checkWelcome } from "./server-version.js";
import type { BatchLimit, Welcome } from "./wire.js";

/** The subprotocol of the client protocol, version 1. */
export const SUBPROTOCOL = "arqonbus.v1";
const CLIENT = "arqonbus-browser";

/** The response to a request. */
export interface WireResponse {
  body: Body;
  batches: Uint8Array;
  /** Returns the flow-control credit that the batches used, so that the Shield may send more. */
  releaseCredit: () => void;
}

interface Waiting {
  resolve: (response: WireResponse) => void;
  reject: (error: BusError) => void;
}

/** One WebSocket, from the first `Hello` to its end. */
export class Connection {
  readonly welcomed: Promise<Welcome>;
  /** Why it has ended. */
  readonly ended: Promise<BusError>;
  /** Aborted when it has ended. */
  readonly over: AbortSignal;
  /** The largest message that the Shield accepts. */
  frameSizeMax = Infinity;
  /** The batch size that suits the tenant's publish rate quota, if it has one. */
  batchLimit: BatchLimit | undefined;

  private readonly waiting = new Map<number, Waiting>();
  private requestId = 0;
  private held = 0;
  private readonly ending = new AbortController();
  /** When the last message arrived. */
  private lastReceived = 0;
  private pinged: AbortController | undefined;
  private readonly timer: ReturnType<typeof setTimeout>;
  private finish!: (error: BusError) => void;
  private onWelcome!: Waiting["resolve"];

  constructor(private readonly socket: WebSocket) {
    this.over = this.ending.signal;
    this.ended = new Promise((resolve) => (this.finish = resolve));
    this.welcomed = new Promise((resolve, reject) => {
      this.onWelcome = ({ body }) => {
        if (body.$case !== "welcome") return;
        checkWelcome(body.value);
        this.frameSizeMax = body.value.frameSizeMax || Infinity;
        this.batchLimit = body.value.batchLimit;
        resolve(body.value);
      };
      void this.ended.then(reject);
    });
    // Avoid an unhandled rejection if nothing awaits it.
    this.welcomed.catch(() => undefined);
    socket.binaryType = "arraybuffer";
    socket.onopen = () => {
      this.send(0, {
        $case: "hello",
        value: {
          version: 1,
          versionMax: 1,
          token: "",
          client: CLIENT,
          creditBytes: CREDIT_SIZE,
          seesAddedPartitions: true,
        },
      });
    };
    socket.onmessage = ({ data }) => {
      this.onMessage(data as ArrayBuffer);
    };
    socket.onclose = ({ code, reason }) => {
      this.end(closed(code, reason, socket.url, this.lastReceived > 0));
    };
    // Browsers also fire `close`, but not every WebSocket implementation does.
    socket.onerror = () => {
      if (this.lastReceived === 0) this.end(unreachable(socket.url, "the connection failed"));
    };
    this.timer = setTimeout(() => {
      if (this.lastReceived === 0) this.end(unreachable(socket.url, "the handshake timed out"));
    }, HANDSHAKE_MS_MAX);
  }

  get hasPending(): boolean {
    return this.waiting.size > 0;
  }

  /** The time since the last message. A clock that was set back causes an early ping, not a late one. */
  get silenceMs(): number {
    return Math.abs(Date.now() - this.lastReceived);
  }

  /** The returned signal is aborted when any message arrives, or the connection ends. */
  ping(): AbortSignal {
    this.pinged = new AbortController();
    this.send(0, { $case: "ping", value: {} });
    return this.pinged.signal;
  }

  /** Sends immediately, so that requests arrive in call order. */
  request(body: Body, batches?: Uint8Array): Promise<WireResponse> {
    return new Promise((resolve, reject) => {
      if (this.over.aborted) {
        reject(new BusError("UNREACHABLE", "the connection has ended"));
        return;
      }
      const id = ++this.requestId;
      this.waiting.set(id, { resolve, reject });
      try {
        this.send(id, body, batches);
      } catch (error) {
        this.waiting.delete(id);
        reject(asBusError(error));
      }
    });
  }

  /** Whether the socket's send buffer has capacity. */
  get hasCapacity(): boolean {
    return this.over.aborted || this.socket.bufferedAmount < BUFFERED_SIZE_MAX;
  }

  /** Polls, because browsers have no event for a drained send buffer. */
  async waitForCapacity(): Promise<void> {
    while (!this.hasCapacity) await sleep(BUFFERED_POLL_MS);
  }

  end(error: BusError): void {
    if (this.over.aborted) return;
    this.ending.abort();
    this.pinged?.abort();
    clearTimeout(this.timer);
    this.socket.onopen = this.socket.onmessage = null;
    this.socket.close();
    this.finish(error);
    const lost = new BusError("CONNECTION_LOST", `the connection was lost: ${error.message}`, { cause: error });
    for (const { reject } of this.waiting.values()) reject(lost);
    this.waiting.clear();
  }

  private send(requestId: number, body: Body, batches?: Uint8Array): void {
    const message = encodeFrame({ requestId, body }, batches);
    if (message.length > this.frameSizeMax) {
      const sizes = `${message.length} bytes, the Shield's limit is ${this.frameSizeMax}`;
      throw new BusError("VALIDATION_ERROR", `the message with this payload has ${sizes}`, { field: "payload" });
    }
    this.socket.send(message);
  }

  private onMessage(message: ArrayBuffer): void {
    this.lastReceived = Date.now();
    this.pinged?.abort();
    try {
      const { frame, batches } = decodeFrame(new Uint8Array(message));
      const { requestId, body } = frame;
      const waiting = this.waiting.get(requestId);
      this.waiting.delete(requestId);
      const response = body && { body, batches, releaseCredit: this.hold(batches.length) };
      if (body?.$case === "error") {
        const error = fromWire(body.value);
        if (waiting) waiting.reject(error);
        else if (requestId === 0) this.end(error);
      } else if (requestId === 0 && response) {
        this.onWelcome(response);
      } else if (response && waiting) {
        waiting.resolve(response);
      } else {
        response?.releaseCredit();
        waiting?.reject(badData("the response has an unknown type"));
      }
    } catch (error) {
      this.end(asBusError(error));
    }
  }

  /** Withholds credit until the batches are read, up to a limit: an unread subscription must not block the others. */
  private hold(size: number): () => void {
    const sendCredit = (): void => {
      if (size > 0 && !this.over.aborted) this.send(0, { $case: "credit", value: { bytes: size } });
    };
    if (this.held + size > CREDIT_HELD_SIZE_MAX) {
      sendCredit();
      return () => undefined;
    }
    this.held += size;
    let isHeld = true;
    return () => {
      if (isHeld) {
        isHeld = false;
        this.held -= size;
        sendCredit();
      }
    };
  }
}

/** The error that a close code stands for (docs/reference/protocol.md). */
function closed(code: number, reason: string, url: string, wasOpen: boolean): BusError {
  const details = { closeCode: code };
  const describe = (text: string): string => `${reason || text} (${code})`;
  if (code === 4401) return new BusError("AUTHENTICATION_FAILED", describe("the token was rejected"), details);
  if (code === 4402) return new BusError("AUTHENTICATION_FAILED", describe("the token is revoked"), details);
  if (code === 4403) return new BusError("AUTHORIZATION_DENIED", describe("this origin is not allowed"), details);
  if (code === 4429) return new BusError("OVERLOADED", describe("there are too many connections"), details);
  if (!wasOpen && code === 1006) return unreachable(url, "the connection failed");
  return new BusError("CONNECTION_LOST", describe("the connection ended"), details);
}

function unreachable(url: string, reason: string): BusError {
  // Strip the query, which may contain a secret.
  const [address] = url.split("?");
  return new BusError("UNREACHABLE", `cannot reach ${address}: ${reason}`);
}
