import { ARTIFACTS_HEADER } from "./artifact.js";
import { BusError } from "./error.js";
import { OUTCOMES, outcomeOf, payloadError, type Outcome } from "./outcome.js";

const decoder = new TextDecoder();

/** @internal */
export const TOMBSTONE_HEADER = "arqonbus-tombstone";
/** @internal */
export const LARGE_PAYLOAD_HEADER = "arqonbus-large-payload";

/** This form is stored as a null payload. In any other event the header is an ordinary one. @internal */
export function hasTombstoneForm(event: Pick<BusEvent, "headers" | "payload">): boolean {
  return event.headers[TOMBSTONE_HEADER] === "true" && !isLarge(event) && event.payload.length === 0;
}

/** The event that caused another one, and the operator that processed it. */
export interface Cause {
  readonly topic: string;
  /** In hex. Distinguishes the topic from a later one with the same name. Empty for topics of the first release. */
  readonly topicId: string;
  readonly partition: number;
  readonly offset: number;
  readonly group: string;
  readonly operator: string;
  readonly operatorVersion: string;
  readonly attempt: number;
  /** The replay id; empty unless this is the result of a replay. */
  readonly replay: string;
  /** The outcome that a result states, if any. `BusEvent.outcome()` also covers results without one. */
  readonly outcome?: Outcome;
}

type Fields = Omit<BusEvent, "text" | "json" | "outcome" | "jobError" | "isTombstone" | "artifacts">;

/** A consumed event. */
export class BusEvent {
  declare readonly topic: string;
  declare readonly partition: number;
  declare readonly offset: number;
  /** Append time by the broker's clock, in ms since the Unix epoch. */
  declare readonly timeMs: number;
  /** UUID. */
  declare readonly id: string;
  /** A number of `EventType` in event.proto. @internal */
  declare readonly type: number;
  /** Empty if the event has no key. The same applies to `schema`. */
  declare readonly key: string;
  declare readonly schema: string;
  declare readonly headers: Readonly<Record<string, string>>;
  /** Reading a large payload throws `LARGE_PAYLOAD`, as do `text()` and `json()`. */
  declare readonly payload: Uint8Array;
  declare readonly cause: Cause | undefined;

  /** @internal */
  constructor({ type, ...fields }: Fields) {
    Object.assign(this, fields);
    Object.defineProperty(this, "type", { value: type, enumerable: false });
    if (!isLarge(this)) return;
    const get = (): never => {
      const location = `${this.topic}/${this.partition}/${this.offset}`;
      const advice = "read it with the console's API, the CLI, Python or Rust";
      throw new BusError("LARGE_PAYLOAD", `the payload of ${location} is large and stored as an artifact; ${advice}`);
    };
    Object.defineProperty(this, "payload", { get, enumerable: false });
  }

  /** Whether the payload is null, which in a compacted topic deletes the key. An empty payload is a value. */
  get isTombstone(): boolean {
    return hasTombstoneForm(this);
  }

  /** How the job ended, if this event is its result. */
  outcome(): Outcome {
    // A result that was restored from a backup has a header instead of a cause.
    const stated = this.cause ? this.cause.outcome : OUTCOMES.find((name) => name === this.headers["arqonbus-outcome"]);
    return stated ?? outcomeOf(this.schema, storedText(this));
  }

  /** Why the job did not succeed, or `undefined` if it did. */
  jobError(): string | undefined {
    const outcome = this.outcome();
    return outcome === "succeeded" ? undefined : (payloadError(storedText(this)) ?? outcome);
  }

  /** The names of the artifacts that are attached to this job or result. */
  artifacts(): string[] {
    return ARTIFACTS_HEADER in this.headers ? this.headers[ARTIFACTS_HEADER].split(/\s+/).filter(Boolean) : [];
  }

  /** The payload as text. */
  text(): string {
    return decoder.decode(this.payload);
  }

  /** Parses the payload as JSON. Its shape is not checked, so validate it if you do not trust the writer. */
  // eslint-disable-next-line @typescript-eslint/no-unnecessary-type-parameters -- it spares a cast
  json<T = unknown>(): T {
    const text = this.text();
    try {
      return JSON.parse(text) as T;
    } catch (cause) {
      const location = `${this.topic}/${this.partition}/${this.offset}`;
      throw new BusError("BAD_DATA", `the payload of ${location} is not valid JSON`, { cause });
    }
  }
}

function isLarge(event: Pick<BusEvent, "headers">): boolean {
  return LARGE_PAYLOAD_HEADER in event.headers;
}

/** As in the Spine, an outcome never depends on a large payload. */
function storedText(event: BusEvent): string {
  return isLarge(event) ? "" : event.text();
}
