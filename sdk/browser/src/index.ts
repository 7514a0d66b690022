/** ArqonBus for browsers. See docs/guides/browser.md. */
export { connect, type Client, type PublishOptions, type ResultOptions, type SubmitOptions } from "./client.js";
export { BusError, type BusErrorCode } from "./error.js";
export type { BusEvent, Cause } from "./event.js";
export {
  httpClient,
  type HttpClient,
  type HttpOptions,
  type ItemsOptions,
  type JobEvent,
  type JobReference,
  type Question,
} from "./http-client.js";
export type { ConnectOptions, Status } from "./link.js";
export type { Outcome } from "./outcome.js";
export type { Payload } from "./payload.js";
export type { Receipt } from "./results.js";
export type { ReadStreamsOptions, StreamItem, StreamReader } from "./stream-reader.js";
export type { StreamOptions, StreamWriter } from "./stream-writer.js";
export type { Subscription, SubscribeOptions } from "./subscription.js";
