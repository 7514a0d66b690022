/** How a job ended. The rule is that of `proto/src/jobs/outcome.rs`, and both are tested against `proto/fixtures/outcomes.json`. */
export type Outcome = "succeeded" | "failed" | "cancelled" | "expired" | "dead-lettered";

/** In the order of the wire enum, which starts at 1. @internal */
export const OUTCOMES: readonly Outcome[] = ["succeeded", "failed", "cancelled", "expired", "dead-lettered"];

const DEAD_SCHEMA = "arqonbus.dead.v1";
const WHITESPACE = " \t\n\r";
const PUNCTUATION = "{}[],:";
const ESCAPES: Partial<Record<string, string>> = { b: "\b", t: "\t", n: "\n", f: "\f", r: "\r" };

/** The outcome of a result that does not state one. @internal */
export function outcomeOf(schema: string, payload: string): Outcome {
  const error = payloadError(payload);
  if (schema !== DEAD_SCHEMA) return error === undefined ? "succeeded" : "failed";
  if (error?.startsWith("CANCELLED")) return "cancelled";
  return error?.startsWith("EXPIRED") ? "expired" : "dead-lettered";
}

/**
 * The `error` of a JSON object, if it is a non-empty string, an object, an array or `true`. `JSON.parse` would reject the `NaN` that
 * Python workers write, and so turn their failures into successes.
 * @internal
 */
export function payloadError(payload: string): string | undefined {
  const tokens = tokensOf(payload);
  const next = (): string => tokens.next().value ?? "";
  if (!/^[ \t\n\r]*\{/.test(payload)) return undefined;
  let [separator, error] = [next(), ""];
  do {
    const name = next();
    if (!name.startsWith('"') || next() !== ":") return undefined;
    const isError = unquoted(name) === "error";
    let [value, depth] = ["", 0];
    do {
      const token = next();
      if (token === "{" || token === "[") depth++;
      if (token === "}" || token === "]") depth--;
      if (token === "" || depth < 0 || (depth === 0 && (token === "," || token === ":"))) return undefined;
      if (isError) value += token;
    } while (depth > 0);
    if (isError) error = value;
    separator = next();
  } while (separator === ",");
  if (separator !== "}" || !tokens.next().done) return undefined;
  if (error.startsWith('"')) return unquoted(error) || undefined;
  return error === "true" || /^[{[]/.test(error) ? error : undefined;
}

/** Strings with their quotes, punctuation marks and bare words. An unterminated string gives an empty token. */
function* tokensOf(text: string): Generator<string, undefined> {
  const endsWord = `"${WHITESPACE}${PUNCTUATION}`;
  for (let at = 0; at < text.length;) {
    const start = at++;
    if (WHITESPACE.includes(text[start])) continue;
    if (text[start] === '"') {
      while (at < text.length && text[at] !== '"') at += text[at] === "\\" ? 2 : 1;
      at++;
    } else if (!PUNCTUATION.includes(text[start])) {
      while (at < text.length && !endsWord.includes(text[at])) at++;
    }
    yield at > text.length ? "" : text.slice(start, at);
  }
}

/** The content of a string token. Lone surrogates become U+FFFD. */
function unquoted(token: string): string {
  const unescaped = (_: string, escape: string): string =>
    escape.length > 1 ? String.fromCharCode(parseInt(escape.slice(1), 16)) : (ESCAPES[escape] ?? escape);
  return token
    .slice(1, -1)
    .replace(/\\(u[0-9a-fA-F]{4}|[btnfr"\\/])/g, unescaped)
    .replace(/\p{Surrogate}/gu, "\ufffd");
}
