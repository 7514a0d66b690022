/** Numbers and times as text. The API sends 64-bit integers as strings, and counts and offsets are never rounded. */
type Amount = string | number | bigint;

const whole = new Intl.NumberFormat("en");
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export function count(amount: Amount): string {
  return whole.format(typeof amount === "string" ? BigInt(amount) : amount);
}

export function counted(amount: Amount, noun: string): string {
  return `${count(amount)} ${noun}${String(amount) === "1" ? "" : "s"}`;
}

export function compact(amount: number): string {
  return short.format(amount);
}

export function decimal(amount: number): string {
  return amount !== 0 && Math.abs(amount) < 1e-3 ? amount.toExponential(1) : rounded.format(amount);
}

export function rate(perSecond: number): string {
  return `${perSecond > 0 && perSecond < 0.01 ? "<0.01" : short.format(Number(perSecond.toFixed(2)))}/s`;
}

/** Never shows 0% or 100% for a share that is only close to it. */
export function percent(share: number): string {
  if (share > 0 && share < 0.001) return "<0.1%";
  return share > 0.999 && share < 1 ? ">99.9%" : `${Number((share * 100).toFixed(1))}%`;
}

export function size(amount: Amount): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(Number(amount), 1)) / 10), units.length - 1);
  const scaled = Number(amount) / 1024 ** power;
  return `${scaled < 1000 ? rounded.format(scaled) : Math.round(scaled)} ${units[power] ?? ""}`;
}

const UNITS_MS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1_000],
] as const;

export function duration(ms: Amount, digits = 1): string {
  const [unit, length] = UNITS_MS.find(([, length]) => Number(ms) >= length) ?? ["ms", 1];
  return `${whole.format(Number((Number(ms) / length).toFixed(Number(ms) < 1 ? 2 : digits)))} ${unit}`;
}

export function relative(timeMs: Amount): string {
  const ago = Date.now() - Number(timeMs);
  if (Math.abs(ago) < 2_000) return "just now";
  return ago > 0 ? `${duration(ago, 0)} ago` : `in ${duration(-ago, 0)}`;
}

/** In the browser's time zone, as 2031-05-01 14:00:00.123. */
export function timestamp(timeMs: Amount): string {
  const date = new Date(Math.min(Number(timeMs), 253_402_000_000_000));
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, -1).replace("T", " ");
}

export function sum<T>(items: T[], amount: (item: T) => Amount | null | undefined): number {
  return items.reduce((total, item) => total + Number(amount(item) ?? 0), 0);
}

/** The cause in a job's error: the last line of its last attempt. `arqon work` joins lines with a bar. */
export function causeOf(error: string): string {
  const attempt = error.split(/; attempt \d+: /).at(-1) ?? "";
  return attempt.split(/ \| |\n/).findLast((line) => line.trim()) ?? error;
}

/** Starts a message of the Spine with a capital letter, unless it starts with a name. */
export function sentence(text: string): string {
  return text.replace(
    /^(?:the|this|no|a|an|only|cannot|there|it|its|not|none|for|jobs|nothing|give) /,
    (word) => word.charAt(0).toUpperCase() + word.slice(1),
  );
}
