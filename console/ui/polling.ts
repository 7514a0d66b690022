/** Hooks that load data and keep it current. */
import { useEffect, useState } from "preact/hooks";
import { asApiError, get, signals, type ApiError, type Input, type Output, type Path } from "./api";

export interface Loading<T> {
  /** The last response. It stays while a later request fails for a transient reason. */
  data?: T;
  error?: ApiError;
}

export const RETRY_MS = 2_000;
/** A request is not repeated before this multiple of its duration, which bounds the load that an open page causes. */
const IDLE_FACTOR = 4;

/** Resolves after `ms` or a command, once the page is visible. Never resolves after `signal` has aborted. */
export function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) return;
    let isDue = false;
    const stop = (): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", stop);
      signals.removeEventListener("changed", expire);
      document.removeEventListener("visibilitychange", check);
    };
    const check = (): void => {
      if (!isDue || document.hidden) return;
      stop();
      resolve();
    };
    const expire = (): void => {
      isDue = true;
      check();
    };
    const timer = ms < Infinity ? setTimeout(expire, ms) : undefined;
    signal.addEventListener("abort", stop);
    signals.addEventListener("changed", expire);
    document.addEventListener("visibilitychange", check);
  });
}

/** Runs `task` until `key` changes or the component is removed. */
export function useTask(key: string, task: (signal: AbortSignal) => Promise<void>): void {
  useEffect(() => {
    const controller = new AbortController();
    void task(controller.signal);
    return () => controller.abort();
  }, [key]);
}

/** Calls `load` every `everyMs` and after each command. A new `key` discards the data; a `null` one loads nothing. */
export function useLoad<T>(
  key: string | null,
  load: (signal: AbortSignal) => Promise<T>,
  everyMs: number | ((data: T) => number),
): Loading<T> {
  const [state, setState] = useState<Loading<T> & { key?: string }>({});
  useTask(key ?? "", async (signal) => {
    while (key !== null) {
      const began = performance.now();
      let delay: number;
      try {
        const data = await load(signal);
        if (!signal.aborted) setState({ key, data });
        delay = Math.max(
          typeof everyMs === "number" ? everyMs : everyMs(data),
          IDLE_FACTOR * (performance.now() - began),
        );
      } catch (thrown) {
        const error = asApiError(thrown);
        if (!signal.aborted)
          setState((last) => ({ key, error, data: last.key === key && error.isTransient ? last.data : undefined }));
        delay = error.isTransient ? RETRY_MS : error.status === 404 ? 5 * RETRY_MS : Infinity;
      }
      await pause(delay, signal);
    }
  });
  return state.key === key ? state : {};
}

export function useGet<P extends Path<"get">>(
  path: P,
  input: Input<P> | null,
  everyMs: number | ((data: Output<P>) => number) = 3_000,
): Loading<Output<P>> {
  return useLoad(input && path + JSON.stringify(input), (signal) => get(path, input as Input<P>, signal), everyMs);
}

export interface Page<Row> {
  rows: Row[];
  cursor: string | null;
  warnings: string[];
  scanned?: number;
  remaining?: number;
}

export interface Pages<Row> extends Loading<Page<Row>> {
  isSearching: boolean;
  stop: () => void;
  more: () => void;
}

const PAGE_ROW_COUNT = 50;
const ROW_COUNT_MAX = 1_000;

/** Follows cursors until a page is full, or the user stops it. A listing that took one request refreshes itself. */
export function usePages<Row>(
  key: string | null,
  load: (cursor: string | undefined, signal: AbortSignal) => Promise<Page<Row>>,
  everyMs: number,
): Pages<Row> {
  const [state, setState] = useState<Loading<Page<Row>> & { key?: string; isSearching?: boolean }>({});
  const [request, setRequest] = useState<{ key?: string | null; count: number; isStopped?: boolean }>({ count: 0 });
  const current = state.key === key ? state : {};
  const isStopped = request.key === key && request.isStopped === true;
  useTask(`${key ?? ""} ${request.count}`, async (signal) => {
    let listed = request.key === key ? current.data : undefined;
    while (key !== null && !isStopped) {
      const wanted = (listed?.rows.length ?? 0) + PAGE_ROW_COUNT;
      let delay = listed ? Infinity : everyMs;
      try {
        for (let isSearching = true; isSearching;) {
          const began = performance.now();
          const page = await load(listed?.cursor ?? undefined, signal);
          const rows = [...(listed?.rows ?? []), ...page.rows];
          const warnings = [...new Set([...(listed?.warnings ?? []), ...page.warnings])].slice(0, 3);
          listed = { ...page, rows, warnings, scanned: (listed?.scanned ?? 0) + (page.scanned ?? 0) };
          isSearching = page.cursor !== null && rows.length < wanted;
          delay = isSearching ? Infinity : Math.max(delay, IDLE_FACTOR * (performance.now() - began));
          if (!signal.aborted) setState({ key, isSearching, data: { ...listed, rows: rows.slice(-ROW_COUNT_MAX) } });
        }
      } catch (thrown) {
        const error = asApiError(thrown);
        if (!signal.aborted) setState((last) => ({ key, error, data: last.key === key ? last.data : undefined }));
        // A long search keeps its place, and the user continues it.
        delay = error.isTransient && !listed ? RETRY_MS : Infinity;
      }
      await pause(delay, signal);
      listed = undefined;
    }
  });
  return {
    ...current,
    isSearching: current.isSearching === true && !isStopped,
    stop: () => setRequest({ key, count: request.count + 1, isStopped: true }),
    more: () => setRequest({ key, count: request.count + 1 }),
  };
}
