import { hex } from "./batch.js";
import { BusEvent, LARGE_PAYLOAD_HEADER } from "./event.js";
import type { Outcome } from "./outcome.js";

/** The fields that are used of `Event` in console/openapi.yaml. @internal */
export interface EventDocument {
  position: string;
  time_ms: string;
  id: string;
  key?: string;
  key_base64?: string;
  schema: string;
  headers: Record<string, string>;
  payload?: string;
  payload_base64?: string;
  payload_artifact?: string;
  outcome: Outcome | null;
  cause: {
    topic: string;
    topic_id: string;
    partition: number;
    offset: string;
    first_offset?: string;
    group: string;
    operator_id: string;
    operator_version: string;
    attempt: number;
    replay_id: string;
  } | null;
}

/** Converts an event of the HTTP API. @internal */
export function eventOf(document: EventDocument): BusEvent {
  const { cause, outcome, payload, payload_artifact: artifact } = document;
  const [topic, partition, offset] = document.position.split("/");
  // The header stays on a large payload that the server has loaded.
  const headers = Object.entries(document.headers).filter(([name]) => name !== LARGE_PAYLOAD_HEADER || artifact);
  return new BusEvent({
    topic,
    partition: Number(partition),
    offset: Number(offset),
    timeMs: Number(document.time_ms),
    id: document.id,
    type: 0,
    key: document.key ?? new TextDecoder().decode(fromBase64(document.key_base64)),
    schema: document.schema,
    headers: Object.fromEntries(headers),
    payload: payload === undefined ? fromBase64(document.payload_base64) : new TextEncoder().encode(payload),
    cause: cause
      ? {
          topic: cause.topic,
          topicId: hex(fromBase64(cause.topic_id)),
          partition: cause.partition,
          offset: Number(cause.first_offset ?? cause.offset),
          group: cause.group,
          operator: cause.operator_id,
          operatorVersion: cause.operator_version,
          attempt: cause.attempt,
          replay: cause.replay_id,
          ...(outcome && { outcome }),
        }
      : undefined,
  });
}

function fromBase64(text = ""): Uint8Array {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}
