/** The JSON API, typed by its OpenAPI description. Addresses are relative, so the page works under any path. */
import type { components, paths } from "./schema";

export type Schemas = components["schemas"];

type Method = "get" | "post" | "delete";
export type Path<M extends Method> = {
  [P in keyof paths]: paths[P] extends Record<M, object> ? P : never;
}[keyof paths];
type Member<T, K extends string> =
  T extends Partial<Record<K, infer V>> ? ([NonNullable<V>] extends [never] ? unknown : NonNullable<V>) : unknown;
type Json<T> = T extends { content: { "application/json": infer V } } ? V : unknown;
type Responses<P extends keyof paths, M extends Method> = Member<paths[P][M], "responses">;
type Parameter<P extends keyof paths, M extends Method, K extends string> = Member<
  Member<paths[P][M], "parameters">,
  K
>;

/** The parameters of the path, the query and the JSON body, as one object. */
export type Input<P extends keyof paths, M extends Method = "get"> = Parameter<P, M, "path"> &
  Parameter<P, M, "query"> &
  Json<Member<paths[P][M], "requestBody">> &
  object;
export type Output<P extends keyof paths, M extends Method = "get"> = Json<
  Responses<P, M>[keyof Responses<P, M> & (200 | 201)]
> & { warnings: string[] };

export class ApiError extends Error {
  constructor(
    /** 0 if the console did not respond. */
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(message);
  }

  /** Whether the same request may succeed later. */
  get isTransient(): boolean {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

export function asApiError(error: unknown): ApiError {
  return error instanceof ApiError ? error : new ApiError(0, "UNREACHABLE", "The console does not respond.");
}

/** Receives `signed-out` when the token is no longer accepted, and `changed` after each command. */
export const signals = new EventTarget();

const TIME_PARAMETERS = ["from", "until", "since", "to"];

/** The page shows times in the browser's zone, so a typed time is in that zone too. The API would assume UTC. */
function withZone([name, value]: [string, unknown]): [string, unknown] {
  const match = typeof value === "string" && /^\s*(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d[:.\d]*))?\s*$/.exec(value);
  const time = match && TIME_PARAMETERS.includes(name) && new Date(`${match[1] ?? ""}T${match[2] ?? "00:00"}`);
  return [name, time && !isNaN(time.getTime()) ? time.toISOString() : value];
}

/** Fills in the path, and returns it with the other parameters. Empty ones are left out. */
function split(path: string, input: object): [string, [string, unknown][]] {
  const values = new Map<string, unknown>(Object.entries(input));
  const filled = path.replace(/{(\w+)}/g, (_, name: string) => {
    const value = encodeURIComponent(String(values.get(name)));
    values.delete(name);
    return value;
  });
  return [`api/v1${filled}`, [...values].filter(([, value]) => value !== undefined && value !== "").map(withZone)];
}

export function address(path: keyof paths, input: object): string {
  const [filled, rest] = split(path, input);
  const query = new URLSearchParams(
    rest.flatMap(([name, value]) => [value].flat().map((item) => [name, String(item)])),
  );
  return query.size > 0 ? `${filled}?${query.toString()}` : filled;
}

export async function request(url: string, init: RequestInit): Promise<Response> {
  const response = await fetch(url, init);
  if (response.ok) return response;
  const fallback = { code: "UNREACHABLE", message: `The console responded with HTTP ${response.status}.` };
  const { code, message } = (await response.json().catch(() => fallback)) as typeof fallback;
  if (response.status === 401) signals.dispatchEvent(new CustomEvent("signed-out", { detail: { code, message } }));
  throw new ApiError(response.status, code, message);
}

export async function get<P extends Path<"get">>(path: P, input: Input<P>, signal?: AbortSignal): Promise<Output<P>> {
  return (await (await request(address(path, input), { signal })).json()) as Output<P>;
}

/** With a `payload`, that is the body and the parameters go into the query. */
export async function post<P extends Path<"post">>(
  path: P,
  input: Input<P, "post">,
  payload?: BodyInit,
): Promise<Output<P, "post">> {
  const [filled, rest] = split(path, input);
  const body = payload ?? (rest.length > 0 ? JSON.stringify(Object.fromEntries(rest)) : undefined);
  const response = await request(payload === undefined ? filled : address(path, input), { method: "POST", body });
  return (response.status === 204 ? { warnings: [] } : await response.json()) as Output<P, "post">;
}

export interface Position {
  topic: string;
  partition: number;
  offset: string;
}

export function parsePosition(text: string): Position {
  const [topic = "", partition = "", offset = ""] = text.split("/");
  return { topic, partition: Number(partition), offset };
}
