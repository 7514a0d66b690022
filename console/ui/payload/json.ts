/** Formats JSON without converting its numbers, which would round those beyond 2^53. */
const SCALAR = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const DEPTH_MAX = 100;
/** Numbers in an array share a line, so that a vector does not fill the page. */
const NUMBERS_PER_LINE = 4;

/** Each string and member name starts with `s`. A number is a string that starts with `n`. */
export type Tagged = string | boolean | null | Tagged[] | { [name: string]: Tagged };

/** Returns `undefined` if the text is not JSON, or is nested too deeply to show. */
export function parse(text: string): Tagged | undefined {
  const isShallow = (value: Tagged, depth: number): boolean =>
    typeof value !== "object" ||
    value === null ||
    (depth < DEPTH_MAX && Object.values(value).every((item) => isShallow(item, depth + 1)));
  try {
    JSON.parse(text);
    const value = JSON.parse(
      text.replace(SCALAR, (token) => (token.startsWith('"') ? `"s${token.slice(1)}` : `"n${token}"`)),
    ) as Tagged;
    return isShallow(value, 0) ? value : undefined;
  } catch {
    return undefined;
  }
}

export interface Style {
  sortsMembers?: boolean;
  /** Longer strings are shortened. */
  stringSizeMax?: number;
}

export function toLines(root: Tagged, { sortsMembers = false, stringSizeMax = Infinity }: Style): string[] {
  const lines: string[] = [];
  const isNumber = (value: Tagged): value is string => typeof value === "string" && value.startsWith("n");
  const scalar = (value: string | boolean | null): string => {
    if (typeof value !== "string") return String(value);
    const text = value.slice(1);
    if (value.startsWith("n")) return text;
    return JSON.stringify(
      text.length > stringSizeMax ? `${text.slice(0, stringSizeMax)}… (${text.length} characters)` : text,
    );
  };
  const write = (value: Tagged, indent: string, head: string, tail: string): void => {
    const comma = (isLast: boolean): string => (isLast ? "" : ",");
    if (typeof value !== "object" || value === null) {
      lines.push(indent + head + scalar(value) + tail);
    } else if (!Array.isArray(value)) {
      const members = Object.entries(value);
      if (sortsMembers) members.sort(([one], [other]) => (one < other ? -1 : 1));
      lines.push(`${indent}${head}{${members.length > 0 ? "" : `}${tail}`}`);
      members.forEach(([name, item], index) =>
        write(item, `${indent}  `, `${scalar(name)}: `, comma(index === members.length - 1)),
      );
      if (members.length > 0) lines.push(`${indent}}${tail}`);
    } else if (value.every(isNumber) && value.length <= NUMBERS_PER_LINE) {
      lines.push(`${indent}${head}[${value.map(scalar).join(", ")}]${tail}`);
    } else {
      lines.push(`${indent}${head}[`);
      if (value.every(isNumber)) {
        for (let start = 0; start < value.length; start += NUMBERS_PER_LINE) {
          const end = start + NUMBERS_PER_LINE;
          lines.push(`${indent}  ${value.slice(start, end).map(scalar).join(", ")}${comma(end >= value.length)}`);
        }
      } else {
        value.forEach((item, index) => write(item, `${indent}  `, "", comma(index === value.length - 1)));
      }
      lines.push(`${indent}]${tail}`);
    }
  };
  write(root, "", "", "");
  return lines;
}

/** Each string in `value`, with its path. */
export function* strings(value: Tagged, path = ""): Generator<[string, string]> {
  if (typeof value === "string" && value.startsWith("s")) yield [path, value.slice(1)];
  if (typeof value !== "object" || value === null) return;
  for (const [name, item] of Object.entries(value)) {
    yield* strings(item, Array.isArray(value) ? `${path}[${name}]` : `${path}${path && "."}${name.slice(1)}`);
  }
}

/** Splits a line into tokens, and the text between them. */
export function tokens(line: string): string[] {
  return line.split(/("[^"\\]*(?:\\.[^"\\]*)*":?|[\w.+-]+)/).filter(Boolean);
}

export function tokenClass(token: string): string | undefined {
  if (token.startsWith('"')) return token.endsWith(":") ? "json-name" : "json-string";
  return /^[\w-]/.test(token) ? "json-literal" : undefined;
}
