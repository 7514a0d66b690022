/**
 * Chooses among Shields, and leaves one that has failed without closing its connections.
 *
 * A ping also goes unanswered under backpressure and behind a large message. So a silent Shield is probed with a new
 * connection, as in the Rust SDK.
 *
 * | the probe       | another Shield  | the client leaves        |
 * |-----------------|-----------------|--------------------------|
 * | has a response  |                 | after `SILENCE_MS_MAX`   |
 * | has no response | responds twice  | at once                  |
 * | has no response | does not        | after `HANDSHAKE_MS_MAX` |
 */
import type { Connection } from "./connection.js";
import { asBusError } from "./error.js";
import { HANDSHAKE_MS_MAX, IDLE_PING_MS, SILENCE_MS_MAX } from "./limits.js";
import { sleep } from "./retry.js";

/** While requests wait, this much silence causes a ping, and as much again a probe. */
const CHECK_MS = 1_000;
/** The same for a client that has no other address to go to. */
const SOLE_CHECK_MS = 3_000;
/** The pause before each of the two probes of other Shields. */
const PROBE_PAUSE_MS = 750;
/** After this long without a response from a Shield, the next one is tried as well. */
const STAGGER_MS = 500;

/** Opens a WebSocket to one Shield. @internal */
export type Dialer = () => WebSocket;

/**
 * Resolves with the first attempt to succeed, or rejects with an `AggregateError`. Each starts when the previous one
 * has failed or is slow, as in Happy Eyeballs (RFC 8305). @internal
 */
export async function staggered<T>(attempts: (() => Promise<T>)[]): Promise<T> {
  const running: Promise<T>[] = [];
  const succeeded = new AbortController();
  for (const attempt of attempts) {
    if (succeeded.signal.aborted) break;
    const outcome = attempt();
    if (running.push(outcome) === attempts.length) break;
    const settled = outcome.then(() => {
      succeeded.abort();
    }, asBusError);
    await Promise.race([settled, sleep(STAGGER_MS, succeeded.signal)]);
  }
  return await Promise.any(running);
}

/** Resolves when the Shield of `connection` has failed, or the connection has ended. @internal */
export async function watch(connection: Connection, own: Dialer, others: Dialer[]): Promise<void> {
  const checkMs = others.length > 0 ? CHECK_MS : SOLE_CHECK_MS;
  while (!connection.over.aborted) {
    const { silenceMs } = connection;
    if (silenceMs < (connection.hasPending ? checkMs : IDLE_PING_MS)) {
      await sleep(checkMs - (silenceMs % checkMs), connection.over);
      continue;
    }
    const answered = connection.ping();
    const frozen = async (): Promise<void> => {
      do await sleep(checkMs, answered);
      while (!answered.aborted && !(await ignoresProbe(own, others, answered)));
    };
    await Promise.race([frozen(), timeout(SILENCE_MS_MAX, answered)]);
    if (!answered.aborted) return;
  }
}

/** Other Shields' responses set the deadline, so it stretches when the network is slow or the page is starved. */
async function ignoresProbe(own: Dialer, others: Dialer[], answered: AbortSignal): Promise<boolean> {
  const over = new AbortController();
  const { signal } = over;
  const cancel = (): void => {
    over.abort();
  };
  answered.addEventListener("abort", cancel, { signal });
  // A rejection is a response too.
  probe(own, signal).then(cancel, cancel);
  const othersRespond = async (): Promise<void> => {
    for (let round = 0; round < 2; round++) {
      await sleep(PROBE_PAUSE_MS, signal);
      await staggered(others.map((other) => () => probe(other, signal)));
    }
  };
  await Promise.any([othersRespond(), timeout(HANDSHAKE_MS_MAX, signal)]);
  const isIgnored = !signal.aborted;
  cancel();
  return isIgnored;
}

/** Opens a WebSocket and closes it. Without a `Hello`, it involves no node and no connections quota. */
async function probe(dial: Dialer, signal: AbortSignal): Promise<void> {
  signal.throwIfAborted();
  const socket = dial();
  try {
    await new Promise((resolve, reject) => {
      socket.onopen = resolve;
      socket.onerror = socket.onclose = reject;
      signal.addEventListener("abort", reject);
    });
  } finally {
    socket.close();
  }
}

/** Sleeps in two parts, so that a page that was suspended reads what has arrived before the time is up. */
async function timeout(ms: number, signal: AbortSignal): Promise<void> {
  await sleep(ms - CHECK_MS, signal);
  await sleep(CHECK_MS, signal);
}
