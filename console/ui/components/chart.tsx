/** Bar charts. */
import type { JSX } from "preact";
import type { Output } from "../api";
import { compact, count, duration, timestamp } from "../format";
import { linkWith } from "../router";
import { Tabs } from "./layout";
import { topicLink } from "./values";

export interface Bar {
  title: string;
  /** The height and colour class of each segment, from the bottom. */
  parts: [number, string][];
}

/** A round number at or above `value` whose half is a whole number too. */
function roundUp(value: number): number {
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return ([2, 4, 6, 8, 10].find((factor) => factor * unit >= value) ?? 10) * unit;
}

export function Bars({ label, bars, ticks }: { label: string; bars: Bar[]; ticks: string[] }): JSX.Element {
  const top = roundUp(Math.max(...bars.map(({ parts }) => parts.reduce((total, [height]) => total + height, 0))));
  return (
    <div class="chart" role="img" aria-label={label}>
      <div class="axis y">
        {[top, top / 2, 0].map((value) => (
          <span>{compact(value)}</span>
        ))}
      </div>
      <div class="bars">
        {bars.map(({ title, parts }) => (
          <div title={title}>
            {parts.map(
              ([height, color]) => height > 0 && <span class={color} style={{ height: `${(100 * height) / top}%` }} />,
            )}
          </div>
        ))}
      </div>
      <div class="axis x">
        {ticks.map((tick) => (
          <span>{tick}</span>
        ))}
      </div>
    </div>
  );
}

export function ActivityChart({ activity: { series, ...period } }: { activity: Output<"/activity"> }): JSX.Element {
  const timeOf = (bucket: number): string => timestamp(Number(period.start_ms) + bucket * Number(period.step_ms));
  const bars = (series[0]?.counts ?? []).map((_, bucket): Bar => ({
    title: [
      timeOf(bucket).slice(0, 19),
      ...series.map(({ topic, counts }) => `${topic}: ${count(counts[bucket] ?? 0)}`),
    ].join("\n"),
    parts: series.map(({ counts }, index) => [counts[bucket] ?? 0, `series-${index}`]),
  }));
  const ticks = [0, 15, 30, 45, 60].map((bucket) =>
    timeOf(bucket).slice(Number(period.step_ms) > 600_000 ? 5 : 11, Number(period.step_ms) < 60_000 ? 19 : 16),
  );
  const label = `Events per ${duration(period.step_ms)}`;
  return (
    <>
      <Bars label={label} bars={bars} ticks={ticks} />
      <div class="legend">
        <span class="muted">{label}</span>
        {series.map(({ topic }, index) => (
          <a href={topicLink(topic)}>
            <i class={`series-${index}`} />
            {topic}
          </a>
        ))}
      </div>
    </>
  );
}

export function WindowPicker({ selected }: { selected: string }): JSX.Element {
  const tabs = ["5m", "15m", "1h", "24h", "7d"].map((window): [string, string] => [window, window]);
  return (
    <Tabs kind="segments" label="Time window" selected={selected} tabs={tabs} href={(window) => linkWith({ window })} />
  );
}
