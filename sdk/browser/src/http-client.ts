import { createParser, type EventSourceMessage } from "eventsource-parser";
import { checkTopic } from "./client.js";
import { ErrorCode } from "./codes.js";
import { asBusError, badData, BusError, invalid, type BusErrorCode } from "./error.js";
import { eventOf, type EventDocument } from "./event-document.js";
import type { BusEvent } from "./event.js";
import { EVENTS_SILENCE_MS_MAX } from "./limits.js";
import { page, REQUEST_BACKOFF_MS, tokenFrom } from "./link.js";
import { encodeJson } from "./payload.js";
import { referenceOf, successOf, type Receipt } from "./results.js";
import { abortable, Backoff, isTransient, sleep } from "./retry.js";

export interface HttpOptions {
  /** The address of the console, without `/api/v1`. It may be relative to the page. */
  url: string | URL;
  /** Returns a token. Called before each request. */
  getToken: () => string | Promise<string>;
}

/** A receipt of `publish`, or `TOPIC/PARTITION/OFFSET`. */
export type JobReference = Receipt | string;

/** An event of a pipeline. `job` names the job that it concerns. The type of an item is not checked. */
export type JobEvent<Item = unknown> = { job: string } & (
  | { kind: "job" }
  | { kind: "log"; text: string; attempt: number; worker: string }
  /** `total` is 0 if it is unknown. */
  | { kind: "progress"; done: number; total: number; message: string; attempt: number }
  | { kind: "item"; item: Item }
  /** The job has started over: discard its items. */
  | { kind: "restart" }
  | { kind: "end"; state: string; result: BusEvent | undefined }
);

export interface ItemsOptions {
  /** Called when the job starts over, to discard the items so far. Without it, the iteration fails with `RESTARTED`. */
  onRestart?: () => void;
  signal?: AbortSignal;
}

/** A question that awaits an answer. */
export interface Question {
  /** `TOPIC/PARTITION/OFFSET`, for `answer`. */
  readonly job: string;
  /** For a Python question, its payload is a JSON object of the arguments. */
  readonly input: BusEvent;
}

interface ErrorDocument {
  code?: string;
  message?: string;
}

/** Creates a client of the HTTP API. It needs no Shield, and holds a connection only during a call. */
export function httpClient(options: HttpOptions): HttpClient {
  return new HttpClient(options);
}

export class HttpClient {
  private readonly queuesUrl: string;

  /** @internal */
  constructor(private readonly options: HttpOptions) {
    try {
      const { origin, pathname } = new URL(options.url, page.location?.href);
      this.queuesUrl = new URL(`${pathname.replace(/\/$/, "")}/api/v1/queues/`, origin).href;
    } catch {
      throw invalid("url", `is ${JSON.stringify(options.url)}, which is not an HTTP address`);
    }
  }

  /**
   * Yields the events of a job and of the steps that it hands over to, from the start. The last one is `end`, also if the
   * job fails. It reconnects without a timeout, and neither loses nor repeats an event.
   */
  async *events<Item = unknown>(
    job: JobReference,
    { signal }: { signal?: AbortSignal } = {},
  ): AsyncGenerator<JobEvent<Item>, void> {
    const path = `${jobPath(job)}/events`;
    const retries = new Retries(signal);
    let lastId = "";
    for (;;) {
      try {
        // The server would send a message without an id again, so it is held until one with an id follows.
        const held: JobEvent<Item>[] = [];
        for await (const message of this.messages(path, lastId, signal)) {
          held.push(...jobEventsOf<Item>(message));
          if (!message.id) continue;
          lastId = message.id;
          retries.reset();
          for (const event of held.splice(0)) {
            signal?.throwIfAborted();
            yield event;
            if (event.kind === "end") return;
          }
        }
      } catch (error) {
        await retries.after(error);
      }
    }
  }

  /** Yields the items of a generator task, from the first. Fails like `Client.result` if the job does not succeed. */
  async *items<Item = unknown>(
    job: JobReference,
    { onRestart, ...options }: ItemsOptions = {},
  ): AsyncGenerator<Item, void> {
    for await (const event of this.events<Item>(job, options)) {
      if (event.kind === "item") yield event.item;
      if (event.kind === "end") successOf(event.job, event.result);
      if (event.kind !== "restart") continue;
      if (!onRestart) throw new BusError("RESTARTED", `the job ${event.job} has started over; pass onRestart`);
      onRestart();
    }
  }

  /** Yields the open questions of a queue, newest first. It waits out outages. */
  async *questions(topic: string, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<Question, void> {
    checkTopic(topic);
    const retries = new Retries(signal);
    let query = "";
    for (;;) {
      try {
        const response = await this.request(`${encodeURIComponent(topic)}/questions${query}`, signal);
        const listing = await jsonOf<{ questions: { position: string; input: EventDocument }[]; cursor?: string }>(
          response,
        );
        retries.reset();
        yield* listing.questions.map(({ position, input }) => ({ job: position, input: eventOf(input) }));
        if (!listing.cursor) return;
        query = `?cursor=${encodeURIComponent(listing.cursor)}`;
      } catch (error) {
        await retries.after(error);
      }
    }
  }

  /**
   * Answers a question with a JSON value, and resolves with the subject that was recorded. A later answer is rejected with
   * `ALREADY_EXISTS`, whose message names that subject. It is not retried, but is safe to repeat after any error.
   */
  async answer(job: JobReference, value: unknown, { signal }: { signal?: AbortSignal } = {}): Promise<string> {
    const [path, body] = [`${jobPath(job)}/answer`, encodeJson(value)];
    try {
      const response = await this.request(path, signal, { "content-type": "application/json" }, body);
      return (await jsonOf<{ answered_by: string }>(response)).answered_by;
    } catch (error) {
      signal?.throwIfAborted();
      throw asBusError(error);
    }
  }

  /** The server-sent events of one connection. It always ends with an error. */
  private async *messages(path: string, lastId: string, signal?: AbortSignal): AsyncGenerator<EventSourceMessage> {
    const connection = new AbortController();
    const either = AbortSignal.any([connection.signal, ...(signal ? [signal] : [])]);
    const unlessSilent = async <T>(waiting: Promise<T>): Promise<T> => {
      const timer = setTimeout(() => {
        connection.abort(new BusError("CONNECTION_LOST", "the console has stopped responding"));
      }, EVENTS_SILENCE_MS_MAX);
      return await waiting.finally(() => {
        clearTimeout(timer);
      });
    };
    try {
      const { body, headers } = await unlessSilent(
        this.request(path, either, lastId ? { "last-event-id": lastId } : {}),
      );
      if (!body || !headers.get("content-type")?.startsWith("text/event-stream")) {
        throw badData("the response is not an event stream; check that url leads to the console");
      }
      const reader = body.pipeThrough(new TextDecoderStream()).getReader();
      const parsed: EventSourceMessage[] = [];
      const parser = createParser({ onEvent: (message) => parsed.push(message) });
      for (;;) {
        const { done, value } = await unlessSilent(reader.read()).catch(connectionLost);
        if (done) return connectionLost();
        parser.feed(value);
        yield* parsed.splice(0);
      }
    } finally {
      connection.abort();
    }
  }

  /** Sends a GET, or a POST if there is a body. */
  private async request(path: string, signal?: AbortSignal, headers = {}, body?: string): Promise<Response> {
    const token = await abortable(tokenFrom(this.options.getToken), signal);
    const response = await fetch(this.queuesUrl + path, {
      ...(body !== undefined && { method: "POST", body }),
      headers: { ...headers, authorization: `Bearer ${token}` },
      // Chromium's cache makes a request wait for an unfinished one with the same URL.
      cache: "no-store",
      signal: signal ?? null,
    }).catch(connectionLost);
    if (response.ok) return response;
    // A proxy's error page is not JSON.
    const document = (await response.json().catch(() => null)) as ErrorDocument | null;
    throw errorOf(
      { message: `${response.url} responded with the status ${response.status}`, ...document },
      response.status,
    );
  }
}

/** Decides whether a read is tried again, and waits until then. */
class Retries {
  private readonly backoff = new Backoff(...REQUEST_BACKOFF_MS);
  private wasRejected = false;

  constructor(private readonly signal: AbortSignal | undefined) {}

  reset(): void {
    this.backoff.reset();
    this.wasRejected = false;
  }

  /** A rejected token may have expired, so it is replaced once. */
  async after(thrown: unknown): Promise<void> {
    this.signal?.throwIfAborted();
    const error = asBusError(thrown);
    const isRejected = error.code === "AUTHENTICATION_FAILED";
    if (isRejected ? this.wasRejected : !isTransient(error)) throw error;
    this.wasRejected = isRejected;
    await sleep(this.backoff.after(error), this.signal);
  }
}

function jobPath(job: JobReference): string {
  const reference = typeof job === "string" ? job : referenceOf(job);
  const [, topic, location] = /^(\w[^/]*)\/(\d+\/\d+)$/.exec(reference) ?? [];
  if (!topic) throw invalid("job", `is ${JSON.stringify(reference)}, expected TOPIC/PARTITION/OFFSET`);
  return `${encodeURIComponent(topic)}/jobs/${location}`;
}

/** None for a kind of event that a later server has added. */
function jobEventsOf<Item>({ event: kind = "", data }: EventSourceMessage): JobEvent<Item>[] {
  if (kind === "failure") throw errorOf(JSON.parse(data) as ErrorDocument);
  if (!["job", "log", "progress", "item", "restart", "end"].includes(kind)) return [];
  const fields = JSON.parse(data) as { done?: string; total?: string; result?: EventDocument | null };
  const converted = {
    ...(kind === "progress" && { done: Number(fields.done), total: Number(fields.total) }),
    ...(kind === "end" && { result: fields.result ? eventOf(fields.result) : undefined }),
  };
  return [{ ...fields, kind, ...converted } as JobEvent<Item>];
}

async function jsonOf<T>(response: Response): Promise<T> {
  return JSON.parse(await response.text().catch(connectionLost)) as T;
}

function errorOf({ code = "", message = code }: ErrorDocument, status = 0): BusError {
  const fallback = status >= 500 ? "UNREACHABLE" : status === 429 ? "RATE_LIMIT_EXCEEDED" : "BAD_DATA";
  const exact = Object.hasOwn(ErrorCode, code) ? (code as BusErrorCode) : fallback;
  const isRejected = status === 401 || exact.startsWith("TOKEN_");
  return new BusError(isRejected ? "AUTHENTICATION_FAILED" : exact, message, { exact });
}

function connectionLost(cause?: unknown): never {
  throw new BusError("CONNECTION_LOST", "the connection to the console has failed", { cause });
}
