/** What a replay changed: the worst jobs side by side, and the fields that differ. */
import type { JSX, TargetedKeyboardEvent } from "preact";
import { parsePosition, type Schemas } from "../api";
import { Bars } from "../components/chart";
import { Card } from "../components/layout";
import { JobError, Loaded } from "../components/states";
import { Table } from "../components/table";
import { Badge, inTopic, Meter, PositionLink } from "../components/values";
import { causeOf, count, counted, decimal } from "../format";
import { preview } from "../payload/bytes";
import { Cell, SideBySide } from "../payload/side-by-side";
import { Payload } from "../payload/viewer";
import { useGet } from "../polling";
import { current, linkWith } from "../router";
import { ReplayLog } from "./job-attempts";

type Difference = Schemas["JobDifference"];
type Call = NonNullable<Difference["calls"]>[number];

const FINAL_COUNT_MAX = 20;
const MEASURES: Record<string, string | undefined> = {
  absolute: "difference",
  bit_error_rate: "bit error rate",
  cosine_distance: "cosine distance",
};

export function fieldName(path: string): string {
  return path === "$" ? "whole result" : path;
}

function describe({ kind, failure, path, measure, value, old, new: updated }: Difference): string {
  if (kind !== "changed") return kind === "missing" ? "The new version has no result." : causeOf(failure ?? "");
  const change =
    value === null
      ? `${old ?? "absent"} → ${updated ?? "absent"}`
      : `${MEASURES[measure ?? ""] ?? "difference"} ${decimal(value)}`;
  return `${fieldName(path ?? "$")}: ${change}`;
}

interface Context {
  replay: Schemas["ReplayStatus"];
  group?: string;
  labels: [string, string];
}

/** All arguments of a call, as each version makes it. */
function ChangedCall({ call, labels }: { call: Call; labels: Context["labels"] }): JSX.Element {
  const title = `Call to ${call.target}`;
  return (
    <div class="side-by-side" tabIndex={0} role="region" aria-label={title}>
      <table>
        <thead>
          <tr>
            <th scope="col">
              <span class="row">
                {title} <Badge state={call.kind} />
              </span>
            </th>
            <th scope="col">{labels[0]}</th>
            <th scope="col">{labels[1]}</th>
          </tr>
        </thead>
        <tbody>
          {call.arguments.map(({ name, old, new: updated }) => (
            <tr>
              <th scope="row">{name === "$" ? "payload" : name}</th>
              <Cell line={old ?? undefined} other={updated ?? undefined} side="old" />
              <Cell line={updated ?? undefined} other={old ?? undefined} side="new" />
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function ComparedJob({ position, calls, ...context }: Context & { position: string; calls: Call[] }): JSX.Element {
  const { replay, group, labels } = context;
  // A pipeline that ends in a call, such as one that sends mail, has no result to compare.
  const isShown = (...sides: (Schemas["Event"] | null)[]): boolean =>
    calls.length === 0 || sides.some((side) => side && side.payload !== "null" && side.payload !== "");
  const at = parsePosition(position);
  const job = useGet(
    "/replays/{name}/jobs/{partition}/{offset}",
    { name: replay.name, partition: at.partition, offset: at.offset, group },
    Infinity,
  );
  return (
    <Loaded from={job}>
      {({ position, input, old, new: updated, finals }) => (
        <div class="stack">
          <details>
            <summary>
              <strong>Input</strong>
              <span class="mono muted clip grow">{input ? preview(input).slice(0, 300) : "no longer retained"}</span>
            </summary>
            {input && <Payload event={input} />}
          </details>
          {calls.map((call) => (
            <ChangedCall call={call} labels={labels} />
          ))}
          {(finals ?? [{ edge: null, old, new: updated }]).slice(0, FINAL_COUNT_MAX).map((last) => (
            <>
              {last.edge && <strong>After edge {last.edge}</strong>}
              {last.new?.error && <JobError error={last.new.error} />}
              {isShown(last.old, last.new) && <SideBySide old={last.old} updated={last.new} labels={labels} />}
            </>
          ))}
          {finals?.length === 0 && <p class="muted">This job is unjudged, or has not been replayed.</p>}
          {finals && finals.length > FINAL_COUNT_MAX && (
            <p class="muted">{counted(finals.length - FINAL_COUNT_MAX, "more result")} not shown.</p>
          )}
          {!finals && updated?.error && <ReplayLog job={parsePosition(position)} replay={replay.id} />}
        </div>
      )}
    </Loaded>
  );
}

export function WorstChanges({
  worst,
  differing,
  ...context
}: Context & { worst: Difference[]; differing: number }): JSX.Element | null {
  const chosen = current().query.job;
  const selected = chosen ? `${context.replay.spec.source}/${chosen}` : worst[0]?.reference;
  if (!selected) return null;
  const calls = worst.find((job) => job.reference === selected)?.calls ?? [];
  const move = (event: TargetedKeyboardEvent<HTMLOListElement>): void => {
    const item = (event.target as Element).closest("li");
    const next = (
      event.key === "ArrowDown"
        ? item?.nextElementSibling
        : event.key === "ArrowUp"
          ? item?.previousElementSibling
          : undefined
    )?.querySelector("a");
    if (!next) return;
    event.preventDefault();
    next.focus();
    location.replace(next.href);
  };
  const aside = (
    <span class="muted">
      {worst.length < differing
        ? `${worst.length} of ${counted(differing, "job")} that differ, worst first; arqon replay diff lists all`
        : "worst first"}
    </span>
  );
  return (
    <Card
      title="Changed jobs"
      aside={
        <>
          {aside}
          <PositionLink position={selected} />
        </>
      }
      flush
    >
      <div class="worst">
        <ol aria-label="Changed jobs" onKeyDown={move}>
          {worst.map(
            (job) =>
              job.reference && (
                <li key={job.reference}>
                  <a
                    href={linkWith({ job: inTopic(job.reference) })}
                    aria-current={job.reference === selected ? "true" : undefined}
                  >
                    <span class="row nowrap">
                      <strong class="clip grow">{job.id ?? inTopic(job.reference)}</strong>
                      <Badge state={job.kind} />
                    </span>
                    <span class="clip small muted" title={describe(job)}>
                      {describe(job)}
                    </span>
                    {job.diverged_at && <span class="clip small muted">diverged at {job.diverged_at}</span>}
                  </a>
                </li>
              ),
          )}
        </ol>
        <div class="card-body">
          <ComparedJob key={selected} position={selected} calls={calls} {...context} />
        </div>
      </div>
    </Card>
  );
}

export function ChangedFields({
  summary: { paths, counts, paths_left_out },
}: {
  summary: Schemas["Comparison"];
}): JSX.Element | null {
  if (paths.length === 0) return null;
  return (
    <Card
      title="Changed fields"
      aside={paths_left_out > 0 && <span class="muted">{count(paths_left_out)} more are not listed</span>}
      flush
    >
      <Table
        label="Changed fields"
        rows={paths}
        limit={10}
        rowKey={(row) => `${row.schema} ${row.path}`}
        columns={[
          {
            title: "Field",
            cell: (row) => (
              <span class="mono clip long" title={row.schema}>
                {fieldName(row.path)}
              </span>
            ),
          },
          {
            title: "Jobs",
            cell: (row) => (
              <span class="row nowrap">
                <Meter label="Share of jobs" tone="warn" share={row.jobs / counts.jobs} />
                {count(row.jobs)}
              </span>
            ),
          },
          {
            title: "Largest change",
            kind: "fill",
            cell: ({ worst }) =>
              worst?.reference && (
                <a
                  class="mono wrap"
                  href={linkWith({ job: inTopic(worst.reference) })}
                  onClick={() => document.querySelector(".worst")?.scrollIntoView({ block: "nearest" })}
                >
                  {worst.old ?? "absent"} → {worst.new ?? "absent"}
                </a>
              ),
          },
        ]}
      />
    </Card>
  );
}

export function Distributions({ summary }: { summary: Schemas["Comparison"] }): JSX.Element {
  return (
    <>
      {summary.distributions
        .filter(({ histogram }) => histogram.length > 1)
        .slice(0, 4)
        .map(({ path, measure, histogram, p50, p99, max }) => {
          const title = `${fieldName(path)}: ${MEASURES[measure] ?? measure}`;
          const bars = histogram.map(({ from, to, jobs, changed }) => ({
            title: `${decimal(from)} to ${decimal(to)}: ${counted(jobs, "job")}, ${count(changed)} changed`,
            parts: [
              [jobs - changed, "fill-good"],
              [changed, "fill-warn"],
            ] as [number, string][],
          }));
          const ticks = [histogram[0]?.from, histogram[histogram.length >> 1]?.from, max].map((value) =>
            decimal(value ?? 0),
          );
          return (
            <Card
              title={title}
              aside={
                <span class="muted">
                  p50 {decimal(p50)}, p99 {decimal(p99)}
                </span>
              }
            >
              <Bars label={`Histogram of ${title}`} bars={bars} ticks={ticks} />
              <div class="legend">
                <span class="muted">Jobs by size of the change (logarithmic)</span>
                <span>
                  <i class="fill-good" />
                  within the rules or noise
                </span>
                <span>
                  <i class="fill-warn" />
                  changed
                </span>
              </div>
            </Card>
          );
        })}
    </>
  );
}
