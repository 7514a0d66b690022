/** Reads a job's server-sent events. `EventSource` would hide the status and message of a refusal. */
import { address, ApiError, asApiError, request, type Position, type Schemas } from "./api";
import { pause, RETRY_MS } from "./polling";

type Events = Required<Schemas["JobEvents"]>;
/** `text` is the data as it was sent, in which no number is rounded. */
export type JobEvent = { [N in keyof Events]: { name: N; data: Events[N]; text: string; id?: string } }[keyof Events];

/** Yields the events that have arrived. One without an id waits for the next, because a resumed stream repeats it. */
export async function* readEvents(response: Response): AsyncGenerator<JobEvent[]> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  const events: JobEvent[] = [];
  let rest = "";
  for (let chunk; (chunk = (await reader?.read())?.value) !== undefined;) {
    const messages = (rest + chunk).split("\n\n");
    rest = messages.pop() ?? "";
    for (const message of messages) {
      const [, id, name, text] = /^(?:id: (\S+)\n)?event: (\w+)\ndata: (.*)$/s.exec(message) ?? [];
      if (text) events.push({ id, name, text, data: JSON.parse(text) as unknown } as JobEvent);
    }
    yield events.splice(0, events.findLastIndex(({ id, name }) => id !== undefined || name === "failure") + 1);
  }
}

/**
 * Passes each event to `receive` once, until the end or a permanent error. A hidden tab disconnects, because a browser
 * opens only six connections to a host.
 */
export async function follow(
  job: Position,
  signal: AbortSignal,
  receive: (events: JobEvent[], error?: ApiError) => void,
): Promise<void> {
  let after: string | undefined;
  for (let delay = 0; ;) {
    await pause(delay, signal);
    const hiding = new AbortController();
    document.addEventListener("visibilitychange", () => hiding.abort(), { signal: hiding.signal });
    const closing = AbortSignal.any([signal, hiding.signal]);
    try {
      const url = address("/queues/{topic}/jobs/{partition}/{offset}/events", { ...job, after });
      for await (const events of readEvents(await request(url, { signal: closing }))) {
        const last = events.at(-1);
        after = last?.id ?? after;
        if (last?.name === "failure") {
          receive(events, new ApiError(400, last.data.code, last.data.message));
          return;
        }
        receive(events);
        if (last?.name === "end") return;
      }
    } catch (thrown) {
      const error = asApiError(thrown);
      if (!closing.aborted) receive([], error);
      if (!error.isTransient) return;
    } finally {
      delay = closing.aborted ? 0 : RETRY_MS;
      hiding.abort();
    }
  }
}
