/** The verdict on a replay, and the tests and scores behind it. The page decides nothing itself. */
import type { JSX } from "preact";
import type { Output, Schemas } from "../api";
import { Card } from "../components/layout";
import { Notice } from "../components/states";
import { Table } from "../components/table";
import { Badge, Count, topicLink } from "../components/values";
import { count, counted, decimal, duration, sentence } from "../format";
import { linkWith } from "../router";
import { fieldName } from "./replay-changes";

export type Comparison = Output<"/replays/{name}/comparison">;

function Reasons({ verdict: { reasons } }: { verdict: Schemas["ReplayVerdict"] }): JSX.Element | null {
  if (reasons.length === 0) return null;
  return (
    <ul>
      {reasons.map(({ message }) => (
        <li>{message}</li>
      ))}
    </ul>
  );
}

/** With `isOpen`, the version can still be promoted, and the notice says how. */
export function Verdict({
  comparison: {
    blocked,
    findings,
    summary: { verdict },
  },
  condition,
  isOpen,
}: {
  comparison: Comparison;
  condition?: string;
  isOpen: boolean;
}): JSX.Element {
  const next =
    blocked === null ? (
      <>
        Ready to promote
        {condition && (
          <>
            , because <code>{condition}</code> is true
          </>
        )}
        .
      </>
    ) : findings.every(({ name, state }) => name ?? state !== "open") ? (
      "Set rules or a score for harmless differences, or accept this when you promote."
    ) : (
      `Cannot promote: ${blocked}.`
    );
  return (
    <Notice severity={blocked === null ? "good" : verdict.decision === "fail" ? "bad" : "warn"}>
      <strong>Comparison: {verdict.decision}.</strong> {isOpen && next}
      <Reasons verdict={verdict} />
      <div>{verdict.could_have_missed}</div>
    </Notice>
  );
}

export function RunTime({ summary: { run_time } }: { summary: Schemas["Comparison"] }): JSX.Element {
  if (!run_time) return <p class="muted">Run time: unknown</p>;
  const { old_median_ms, new_median_ms, old_p95_ms, new_p95_ms, ratio } = run_time;
  const from = (ms: number | null): string => (ms === null ? "" : `${duration(ms)} → `);
  return (
    <p>
      <strong>Run time:</strong> median {from(old_median_ms) + duration(new_median_ms)}
      {ratio !== null && ` (${ratio.toFixed(2)} times)`}, p95 {from(old_p95_ms) + duration(new_p95_ms)}
    </p>
  );
}

export function WorstGroup({ summary: { worst_group } }: { summary: Schemas["Comparison"] }): JSX.Element | null {
  if (!worst_group) return null;
  const { field, value, jobs, path } = worst_group;
  return (
    <p class="wrap">
      <strong>Worst group:</strong>{" "}
      <code>
        {field} = {value}
      </code>
      , {counted(jobs, "job")}, at <code>{fieldName(path)}</code>
    </p>
  );
}

export function Steps({ steps }: { steps: Schemas["ReplayStep"][] }): JSX.Element | null {
  if (steps.length === 0) return null;
  return (
    <Card title="Queues" flush>
      <Table
        label="Queues"
        rows={steps}
        rowKey={(row) => row.topic}
        columns={[
          { title: "Queue", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
          { title: "Action", kind: "fill", cell: (row) => <span class="wrap">{row.action}</span> },
          { title: "Jobs that ran it", kind: "number", cell: (row) => <Count of={row.jobs} /> },
          { title: "First diverged here", kind: "number", cell: (row) => <Count of={row.diverged} tone="warn" /> },
        ]}
      />
    </Card>
  );
}

/** Selects a job, given as PARTITION/OFFSET, for the side-by-side view. */
function JobLink({ job }: { job: string }): JSX.Element {
  return (
    <a href={linkWith({ job })} onClick={() => document.querySelector(".worst")?.scrollIntoView({ block: "nearest" })}>
      {job}
    </a>
  );
}

export function NewErrors({ summary: { new_errors } }: { summary: Schemas["Comparison"] }): JSX.Element | null {
  if (!new_errors?.length) return null;
  return (
    <Card title="New kinds of error" flush>
      <Table
        label="New kinds of error"
        rows={new_errors}
        rowKey={(row) => row.kind}
        columns={[
          { title: "Error", kind: "fill", cell: (row) => <span class="mono wrap">{row.kind}</span> },
          { title: "Jobs", kind: "number", cell: (row) => count(row.jobs) },
          { title: "Example", cell: ({ example }) => <JobLink job={`${example.partition}/${example.offset}`} /> },
        ]}
      />
    </Card>
  );
}

export function NoisyFields({ summary: { verdict, noise } }: { summary: Schemas["Comparison"] }): JSX.Element | null {
  if (verdict.paths.length === 0) return null;
  return (
    <Card
      title="Noisy fields"
      aside={<span class="muted">The baseline reran {counted(noise.jobs, "job")} on the old version</span>}
      flush
    >
      <Table
        label="Noisy fields"
        rows={verdict.paths}
        limit={10}
        rowKey={(row) => verdict.paths.indexOf(row)}
        columns={[
          {
            title: "Field",
            cell: (row) => (
              <span class="mono clip long" title={row.schema}>
                {fieldName(row.path)}
              </span>
            ),
          },
          { title: "Result", cell: (row) => <Badge state={row.status} /> },
          { title: "Changes, baseline", kind: "number", cell: (row) => count(row.baseline_changed) },
          { title: "Changes, new", kind: "number", cell: (row) => count(row.new_changed) },
          { title: "Finding", kind: "fill", cell: (row) => <span class="wrap">{row.message}</span> },
        ]}
      />
    </Card>
  );
}

export function Score({ score }: { score: Schemas["Score"] }): JSX.Element {
  const signed = (amount: number): string => `${amount > 0 ? "+" : ""}${decimal(amount)}`;
  const means = score.overall ? [score.overall, ...score.groups] : [];
  const losses = score.worst.map((loss) => ({ ...loss, job: `${loss.job.partition}/${loss.job.offset}` }));
  const aside = (
    <span class="muted">
      <code>{score.scorer}</code>: {count(score.better)} better, {count(score.worse)} worse;{" "}
      {score.lower_is_better ? "lower" : "higher"} is better
    </span>
  );
  return (
    <Card title="Score" aside={aside} flush>
      {score.unjudged > 0 && (
        <div class="card-body">
          <Notice severity="warn">
            {counted(score.unjudged, "job")} could not be scored. {sentence(score.errors[0] ?? "")}
          </Notice>
        </div>
      )}
      <Table
        label="Mean scores"
        rows={means}
        limit={8}
        rowKey={(row) => means.indexOf(row)}
        columns={[
          { title: score.by ?? "Group", kind: "fill", cell: (row) => row.value ?? <strong>All jobs</strong> },
          { title: "Jobs", kind: "number", cell: (row) => count(row.jobs) },
          { title: "Old mean", kind: "number", cell: (row) => decimal(row.old_mean) },
          { title: "New mean", kind: "number", cell: (row) => decimal(row.new_mean) },
          { title: "Difference", kind: "number", cell: (row) => signed(row.difference) },
          { title: "95% interval", kind: "number", cell: (row) => `${signed(row.low)} to ${signed(row.high)}` },
        ]}
      />
      <Table
        label="Worst losses"
        rows={losses}
        limit={3}
        rowKey={(row) => row.job}
        columns={[
          { title: "Worst losses", cell: ({ job }) => <JobLink job={job} /> },
          { title: "Input", kind: "fill", cell: (row) => <span class="mono clip">{row.input}</span> },
          { title: "Score", kind: "number", cell: (row) => `${decimal(row.old_score)} → ${decimal(row.new_score)}` },
        ]}
      />
    </Card>
  );
}
