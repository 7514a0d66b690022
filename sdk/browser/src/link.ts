import { Connection, SUBPROTOCOL, type WireResponse } from "./connection.js";
import { asBusError, BusError, invalid } from "./error.js";
import { staggered, watch } from "./failover.js";
import type { Body } from "./frame.js";
import { TIMER_MS_MAX } from "./limits.js";
import { abortable, Backoff, isTransient, sleep } from "./retry.js";
import type { Welcome } from "./wire.js";

const PATH = "/v1/ws";
/** The characters that a token may have to fit into a WebSocket subprotocol. A JWT has no others. */
const TOKEN = /^[\w.~+-]+$/;
const RENEWAL_MS_MIN = 1_000;
/** A connection that lasts this long resets the backoff. */
const STABLE_MS = 10_000;
/** The initial and maximum backoff for retrying a request. @internal */
export const REQUEST_BACKOFF_MS = [100, 3_000] as const;

export interface ConnectOptions {
  /**
   * The Shield's URL, such as `wss://bus.example.com`; may be relative to the page. The default path is `/v1/ws`. With
   * several Shields of one cluster, the client starts at a random one and fails over to the others.
   */
  url: string | URL | readonly (string | URL)[];
  /** Returns a token. Called at startup, before the current token expires, and after a token is rejected. */
  getToken: () => string | Promise<string>;
  /** Called whenever the connection status changes. */
  onStatus?: (status: Status) => void;
  /** Reconnect backoff: a random delay of up to `first`, doubling with each failure up to `longest`. */
  retryMs?: { first: number; longest: number };
  /** For runtimes without a global WebSocket. */
  WebSocket?: typeof WebSocket;
}

/** The connection status. */
export interface Status {
  /**
   * `waiting`: disconnected, and retrying soon. `closed`: by `close()`, or because the first token was rejected or the
   * Shield is too old.
   */
  readonly state: "connecting" | "open" | "waiting" | "closed";
  /** Why it is not open. */
  readonly error?: BusError;
}

/** Not every runtime has a window. @internal */
export const page = globalThis as unknown as Partial<Window>;

type Value<Case extends Body["$case"]> = Extract<Body, { $case: Case }>["value"];

type Dialled = [connection: Connection, welcome: Welcome, url: string];

/** Maintains one connection to a Shield, reconnecting as needed. @internal */
export class Link {
  status: Status = { state: "connecting" };
  /** The current connection, once its handshake is complete. */
  live: Connection | undefined;

  /** In order of preference. The Shield that was used last comes last. */
  private urls: string[];
  private readonly backoff: Backoff;
  private readonly over = new AbortController();
  private token = "";
  private dialled: Connection[] = [];
  private next!: Promise<Connection>;
  private opened!: (connection: Connection) => void;
  private failed!: (error: BusError) => void;
  private wake: () => void = () => undefined;

  constructor(private readonly options: ConnectOptions) {
    this.urls = [...new Set([options.url].flat().map((url) => shieldUrl(url).href))];
    if (this.urls.length === 0) throw invalid("url", "is an empty list, expected at least one Shield");
    if (this.urls.length > 1) this.urls.push(...this.urls.splice(0, Math.floor(Math.random() * this.urls.length)));
    if (typeof options.getToken !== "function") throw invalid("getToken", "must be a function");
    const { first, longest } = options.retryMs ?? { first: 1_000, longest: 15_000 };
    this.backoff = new Backoff(first, longest);
    this.resetNext();
    const online = (): void => {
      this.wake();
    };
    page.addEventListener?.("online", online, { signal: this.over.signal });
    void this.run();
  }

  /** The current or next connection. Rejects once the link is closed. */
  connected(): Promise<Connection> {
    return this.next;
  }

  /** Sends an idempotent request, and retries it until it succeeds or fails permanently. */
  async request<Case extends Body["$case"]>(
    request: Body,
    response: Case,
    signal?: AbortSignal,
    batch?: Uint8Array,
  ): Promise<Omit<WireResponse, "body"> & { value: Value<Case> }> {
    const backoff = new Backoff(...REQUEST_BACKOFF_MS);
    for (;;) {
      signal?.throwIfAborted();
      try {
        const connection = await abortable(this.next, signal);
        const { body, ...rest } = await awaited(connection.request(request, batch), signal);
        if (body.$case !== response)
          throw new BusError("BAD_DATA", `unexpected response ${body.$case} to ${request.$case}`);
        return { ...rest, value: body.value as Value<Case> };
      } catch (error) {
        if (!(error instanceof BusError) || !isTransient(error) || error.field === "producer_epoch") throw error;
        await sleep(backoff.after(error), signal);
      }
    }
  }

  /** Closes the connection and fails everything that waits for it. */
  close(error: BusError): void {
    if (this.over.signal.aborted) return;
    this.over.abort();
    this.live = undefined;
    for (const connection of this.dialled) connection.end(error);
    this.wake();
    this.failed(error);
    // Later callers must get the error too.
    this.resetNext();
    this.failed(error);
    this.setStatus({ state: "closed", ...(error.code !== "CLOSED" && { error }) });
  }

  private resetNext(): void {
    this.next = new Promise((resolve, reject) => {
      [this.opened, this.failed] = [resolve, reject];
    });
    // Avoid an unhandled rejection if nothing awaits it.
    this.next.catch(() => undefined);
  }

  private setStatus(status: Status): void {
    this.status = status;
    try {
      this.options.onStatus?.(status);
    } catch (error) {
      // This is a bug in the application's callback, so let it reach the console.
      queueMicrotask(() => {
        throw error;
      });
    }
  }

  private async run(): Promise<void> {
    const isClosed = (): boolean => this.over.signal.aborted;
    let [wasConnected, rejections] = [false, 0];
    let error: BusError | undefined;
    // Yield, so that `connect` returns before the first `onStatus` call.
    await Promise.resolve();
    while (!isClosed()) {
      this.setStatus({ state: "connecting", ...(error && { error }) });
      let isSilent = false;
      try {
        const [connection, welcome, url] = await this.dial();
        const since = Date.now();
        [wasConnected, rejections] = [true, 0];
        this.live = connection;
        this.opened(connection);
        this.setStatus({ state: "open" });
        void this.renew(connection, welcome.tokenMs);
        const others = this.urls.filter((other) => other !== url);
        this.urls = [...others, url];
        const silent = new BusError("CONNECTION_LOST", "the Shield did not respond to a ping");
        const dialer = (url: string) => () => this.socket(url);
        void watch(connection, dialer(url), others.map(dialer)).then(() => {
          connection.end(silent);
        });
        error = await connection.ended;
        isSilent = error === silent;
        if (Date.now() - since > STABLE_MS) this.backoff.reset();
      } catch (thrown) {
        error = asBusError(thrown);
      }
      if (isClosed()) return;
      if (this.live) {
        this.live = undefined;
        this.resetNext();
      }
      const isRejected = isRejection(error);
      rejections += Number(isRejected);
      const mayAcceptNewToken = rejections === 1 && error.code !== "UNSUPPORTED_VERSION";
      if (isRejected && !mayAcceptNewToken && !wasConnected) {
        this.close(error);
        return;
      }
      this.setStatus({ state: "waiting", error });
      // Clients notice silence at different times, so they need no jitter.
      if (isSilent) continue;
      // After the first rejection, retry immediately with a new token.
      if (!isRejected || rejections > 1) await this.pause(this.backoff.after(error));
    }
  }

  /** Sleeps, but wakes early when the browser goes online. */
  private async pause(ms: number): Promise<void> {
    const early = new AbortController();
    this.wake = () => {
      early.abort();
    };
    await sleep(ms, early.signal);
  }

  private async dial(): Promise<Dialled> {
    this.token = await tokenFrom(this.options.getToken);
    this.dialled = [];
    let revoked: BusError | undefined;
    const attempt = async (url: string): Promise<Dialled> => {
      this.over.signal.throwIfAborted();
      // A Shield that still accepts a revoked token has missed the revocation.
      if (revoked) throw revoked;
      const connection = new Connection(this.socket(url));
      this.dialled.push(connection);
      void connection.ended.then((error) => {
        if (error.closeCode === 4402) revoked = error;
      });
      return [connection, await connection.welcomed, url];
    };
    try {
      const first = await staggered(this.urls.map((url) => () => attempt(url)));
      for (const other of this.dialled) {
        if (other !== first[0]) other.end(new BusError("CLOSED", "another Shield responded first"));
      }
      return first;
    } catch (failures) {
      throw summarize((failures as AggregateError).errors.map(asBusError));
    }
  }

  private socket(address: string): WebSocket {
    if (!this.options.WebSocket && !("WebSocket" in globalThis))
      throw invalid(
        "WebSocket",
        "is missing in this runtime; pass that option, or start Node 20 with --experimental-websocket",
      );
    const url = new URL(address);
    const protocols = [SUBPROTOCOL, `arqonbus.bearer.${this.token}`];
    try {
      return new (this.options.WebSocket ?? WebSocket)(url, protocols);
    } catch (cause) {
      // For example, a ws: URL in a page that was loaded over https:.
      throw invalid("url", `was rejected by the browser: ${(cause as Error).message}`);
    }
  }

  /** Re-authenticates the open connection with a new token, well before the current one expires. */
  private async renew(connection: Connection, lifetimeMs: number): Promise<void> {
    let end = Date.now() + lifetimeMs;
    while (!connection.over.aborted) {
      const pause = Math.max(((end - Date.now()) * 2) / 3, RENEWAL_MS_MIN);
      await sleep(Math.min(pause, TIMER_MS_MAX), connection.over);
      try {
        const token = await tokenFrom(this.options.getToken);
        if (token === this.token) continue;
        const hello = { version: 1, versionMax: 1, client: "", creditBytes: 0, token, seesAddedPartitions: true };
        const { body } = await connection.request({ $case: "hello", value: hello });
        if (body.$case === "welcome") [this.token, end] = [token, Date.now() + body.value.tokenMs];
      } catch {
        // The connection lasts until its current token expires, and then reports why it closed.
      }
    }
  }
}

/** One error for the failures of all addresses. A Shield's own response says the most. */
function summarize(errors: BusError[]): BusError {
  if (errors.length === 1) return errors[0];
  const response = errors.find(isRejection) ?? errors.find(({ code }) => code !== "UNREACHABLE");
  return response ?? new BusError("UNREACHABLE", errors.map(({ message }) => message).join("; "));
}

function isRejection({ closeCode, code }: BusError): boolean {
  return (
    closeCode === 4401 ||
    closeCode === 4402 ||
    closeCode === 4403 ||
    code === "INVALID" ||
    code === "UNSUPPORTED_VERSION"
  );
}

/** Awaits a response. If the wait is aborted, returns the response's credit when it arrives. */
async function awaited(response: Promise<WireResponse>, signal: AbortSignal | undefined): Promise<WireResponse> {
  try {
    return await abortable(response, signal);
  } catch (error) {
    if (signal?.aborted) {
      response.then(
        ({ releaseCredit }) => {
          releaseCredit();
        },
        () => undefined,
      );
    }
    throw error;
  }
}

function shieldUrl(given: string | URL): URL {
  let url: URL;
  try {
    url = new URL(given, page.location?.href);
  } catch {
    throw invalid("url", `is ${JSON.stringify(given)}, expected a URL such as wss://bus.example.com`);
  }
  url.protocol = url.protocol.replace("http", "ws");
  if (!url.protocol.startsWith("ws")) throw invalid("url", `has the protocol ${url.protocol}, expected wss:`);
  if (url.pathname === "/") url.pathname = PATH;
  url.hash = "";
  return url;
}

/** @internal */
export async function tokenFrom(getToken: ConnectOptions["getToken"]): Promise<string> {
  let token: unknown;
  try {
    token = await getToken();
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message : String(cause);
    throw new BusError("UNREACHABLE", `getToken failed: ${reason}`, { cause });
  }
  const text = typeof token === "string" ? token.trim() : "";
  if (!TOKEN.test(text)) throw invalid("getToken", `returned ${text ? "an invalid token" : "no token"}`);
  return text;
}
