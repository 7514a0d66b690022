/** The canary of a replayed version: its share of the live jobs, and how it compares with the old version. */
import { Percent, Rocket, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card } from "../components/layout";
import { Notice } from "../components/states";
import { Table, type Column } from "../components/table";
import { Ago, Badge, Count } from "../components/values";
import { count, counted, decimal, duration, percent } from "../format";

type Status = Schemas["CanaryStatus"];

/** Such a version can only be promoted through another canary. */
export function isAborted(canary?: Status | null): boolean {
  return canary?.phase === "rolled_back" || canary?.phase === "undone";
}

export function ShareField({ share }: { share: number }): JSX.Element {
  const value = String(Math.round(share * 1e6) / 1e4);
  return <Field name="canary_percent" label="Share of live jobs, in percent" required value={value} />;
}

export function CanaryFields(): JSX.Element {
  return (
    <>
      <ShareField share={0.05} />
      <div class="fields">
        <Field name="max_extra_failures_percent" label="Extra failures allowed, in percent" placeholder="5" />
        <Field name="max_latency_ratio" label="Times slower allowed" placeholder="2" />
      </div>
      <div class="fields">
        <Field name="canary_min_jobs" label="Jobs before these limits apply" placeholder="10" />
        <Field name="canary_grace" label="Time allowed without workers" placeholder="30s" />
      </div>
    </>
  );
}

function Commands({
  name,
  canary: { operator, topic, retires, share },
}: {
  name: string;
  canary: Status;
}): JSX.Element {
  const change = async ({ canary_percent = "100" }: Values): Promise<void> =>
    done(
      `${operator} gets ${parseFloat(canary_percent)}% of ${topic}.`,
      await post("/replays/{name}/promote", { name, canary_percent }),
    );
  const undo = async (): Promise<void> =>
    done(`Undid the canary of ${operator}.`, await post("/replays/{name}/undo", { name }));
  const old = `version ${retires.join(", ")}`;
  return (
    <>
      <Command
        icon={Undo2}
        run={() =>
          ask({
            title: "Undo the canary?",
            confirm: "Undo",
            body: <p>All live jobs will go to {old} again.</p>,
            run: undo,
          })
        }
      >
        Undo canary
      </Command>
      <Command
        icon={Percent}
        run={() =>
          ask({
            title: "Change the share",
            confirm: "Change",
            body: <ShareField share={share} />,
            run: change,
          })
        }
      >
        Change share
      </Command>
      <Command
        icon={Rocket}
        tone="primary"
        run={() =>
          ask({
            title: `Promote ${operator}?`,
            confirm: "Complete",
            body: <p>It will get all live jobs instead of {old}, and will no longer be rolled back automatically.</p>,
            run: change,
          })
        }
      >
        Complete
      </Command>
    </>
  );
}

function failures(failed: number, total: number): string {
  return total > 0 ? `${count(failed)} (${percent(failed / total)})` : "–";
}

/** Where jobs hand over, their final outcomes come before the attempts of their first step. */
function countColumns({ old, new: next, score }: Status): (Column<Schemas["CanaryVersion"]> | false)[] {
  const isFollowed = score !== null || [old, next].some(({ outcomes }) => outcomes?.handovers);
  return [
    { title: "Jobs", kind: "number", cell: (row) => count(row.jobs) },
    isFollowed && { title: "Succeeded", kind: "number", cell: (row) => <Count of={row.outcomes?.succeeded} /> },
    isFollowed && {
      title: "Failed in any task",
      kind: "number",
      cell: ({ outcomes: it }) => it && failures(it.failed, it.failed + it.succeeded),
    },
    isFollowed && { title: "Open", kind: "number", cell: (row) => <Count of={row.outcomes?.open} /> },
    isFollowed && { title: "Unknown", kind: "number", cell: (row) => <Count of={row.outcomes?.unknown} tone="warn" /> },
    score !== null && {
      title: "Mean score",
      kind: "number",
      cell: (row) => row.outcomes?.mean_score?.toFixed(3) ?? "–",
    },
    {
      title: isFollowed ? "Failed in this task" : "Failures",
      kind: "number",
      cell: (row) => failures(row.failures, row.jobs),
    },
  ];
}

/** With the name of its `replay`, the canary can be changed. */
export function Canary({
  canary,
  replay,
  title = "Canary",
}: {
  canary: Status;
  replay?: string;
  title?: string;
}): JSX.Element {
  const { phase, limits, share, reason, objection, score, skipped_results } = canary;
  const isRunning = phase === "running";
  const rows = [
    { ...canary.old, version: `Old: version ${canary.old_versions.join(", ") || "none"}`, share: 1 - share },
    { ...canary.new, version: `New: ${canary.operator}`, share },
  ];
  return (
    <Card
      title={
        <>
          {title} <Badge state={phase} />
        </>
      }
      aside={
        isRunning ? (
          replay && <Commands name={replay} canary={canary} />
        ) : (
          <span class="muted">
            ended <Ago ms={canary.ended_ms} />
          </span>
        )
      }
      flush
    >
      {phase === "rolled_back" && (
        <div class="card-body">
          <Notice severity="bad">
            <strong>Rolled back:</strong> {reason}
          </Notice>
        </div>
      )}
      {objection && (
        <div class="card-body">
          <Notice severity="warn">{`It cannot be raised now: ${objection}`}</Notice>
        </div>
      )}
      <Table
        label={title}
        rows={rows}
        rowKey={(row) => row.version}
        columns={[
          { title: "Version", kind: "fill", cell: (row) => row.version },
          { title: isRunning ? "Share" : "Last share", kind: "number", cell: (row) => percent(row.share) },
          ...countColumns(canary),
          { title: "Latency, p90", kind: "number", cell: ({ p90_ms }) => (p90_ms === null ? "–" : duration(p90_ms)) },
        ]}
      />
      <footer class="note muted">
        Limits: {decimal(limits.max_extra_failures * 100)} percentage points more failures or{" "}
        {decimal(limits.max_latency_ratio)} times the latency, from {counted(limits.min_jobs, "job")};{" "}
        {duration(limits.grace_ms)} without workers.
        {score &&
          ` The mean of ${score.expression} may be ${decimal(score.not_worse_by)} ${score.lower_is_better ? "higher" : "lower"}.`}
        {skipped_results > 0 && ` Left out under load: ${counted(skipped_results, "result")}.`}
      </footer>
    </Card>
  );
}
