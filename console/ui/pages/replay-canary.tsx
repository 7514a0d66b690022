/** The canary of a replayed version: its share of the live jobs, and how it compares with the old version. */
import { Percent, Rocket, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card } from "../components/layout";
import { Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge } from "../components/values";
import { count, counted, decimal, duration, percent } from "../format";

type Status = Schemas["CanaryStatus"];

/** Such a version can only be promoted through another canary. */
export function isAborted(canary?: Status | null): boolean {
  return canary?.phase === "rolled_back" || canary?.phase === "undone";
}

function ShareField({ value }: { value: string }): JSX.Element {
  return <Field name="canary_percent" label="Share of live jobs, in percent" required value={value} />;
}

export function CanaryFields(): JSX.Element {
  return (
    <>
      <ShareField value="5" />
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
            body: <ShareField value={String(Math.round(share * 1e6) / 1e4)} />,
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

export function Canary({ name, canary, canChange }: { name: string; canary: Status; canChange: boolean }): JSX.Element {
  const { phase, limits, share, reason } = canary;
  const isRunning = phase === "running";
  const rows = [
    { ...canary.old, version: `Old: version ${canary.retires.join(", ")}`, share: 1 - share },
    { ...canary.new, version: `New: ${canary.operator}`, share },
  ];
  return (
    <Card
      title={
        <>
          Canary <Badge state={phase} />
        </>
      }
      aside={
        isRunning ? (
          canChange && <Commands name={name} canary={canary} />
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
      <Table
        label="Canary"
        rows={rows}
        rowKey={(row) => row.version}
        columns={[
          { title: "Version", kind: "fill", cell: (row) => row.version },
          { title: isRunning ? "Share" : "Last share", kind: "number", cell: (row) => percent(row.share) },
          { title: "Jobs", kind: "number", cell: (row) => count(row.jobs) },
          {
            title: "Failures",
            kind: "number",
            cell: ({ jobs, failures }) => (jobs > 0 ? `${count(failures)} (${percent(failures / jobs)})` : "–"),
          },
          { title: "Latency, p90", kind: "number", cell: ({ p90_ms }) => (p90_ms === null ? "–" : duration(p90_ms)) },
        ]}
      />
      <footer class="muted">
        Limits: {decimal(limits.max_extra_failures * 100)} percentage points more failures or{" "}
        {decimal(limits.max_latency_ratio)} times the latency, from {counted(limits.min_jobs, "job")};{" "}
        {duration(limits.grace_ms)} without workers.
      </footer>
    </Card>
  );
}
