/** The steps that a job has handed over to. */
import { CornerDownRight } from "lucide-preact";
import type { JSX } from "preact";
import type { Position, Schemas } from "../api";
import { Card } from "../components/layout";
import { Loaded } from "../components/states";
import { Table } from "../components/table";
import { Badge, PositionLink, toneOf } from "../components/values";
import { causeOf, counted, duration, timestamp } from "../format";
import { useGet } from "../polling";

type Step = Schemas["Step"];

/** The state of the last step. A job that has handed over has not succeeded yet. */
export function finalState({ state, last_step }: Schemas["PipelineSummary"]): string {
  return state === "unknown" ? "outcome unknown" : (last_step?.state ?? state);
}

function isOpen({ state, ended_ms }: Step): boolean {
  return !ended_ms && state !== "done" && state !== "gone";
}

/** When a step was submitted, started its last attempt, and ended. The start of an open step is unknown. */
function timesOf(step: Step, now: number): [number, number, number] | undefined {
  if (!step.ended_ms && !isOpen(step)) return undefined;
  const ended = Number(step.ended_ms ?? Math.max(now, Number(step.time_ms)));
  const started = ended - Number(step.run_us) / 1_000;
  return [Math.min(Number(step.time_ms ?? started), started), started, ended];
}

function Steps({ rows }: { rows: Schemas["Timeline"]["rows"] }): JSX.Element {
  const now = Date.now();
  const times = rows.flatMap(({ step }) => timesOf(step, now) ?? []);
  const first = Math.min(...times);
  const length = Math.max(Math.max(...times) - first, 1);
  const span = (from: number, to: number) => ({
    left: `${((from - first) / length) * 100}%`,
    width: `${((to - from) / length) * 100}%`,
  });
  const bar = (step: Step): JSX.Element | undefined => {
    const own = timesOf(step, now);
    return (
      own && (
        <span class={`spans tone-${toneOf(step.state)}`} title={`Submitted ${timestamp(own[0])}`}>
          <i style={span(own[0], own[1])} />
          <b style={span(own[1], own[2])} />
        </span>
      )
    );
  };
  return (
    <Table
      label="Jobs of the pipeline"
      rows={rows}
      limit={200}
      rowKey={(row) => rows.indexOf(row)}
      columns={[
        {
          title: "Job",
          cell: ({ step: { position, members, retried, shared }, depth, continues }) => (
            <span class="row nowrap" style={{ paddingLeft: `${depth * 40}px` }}>
              {continues && <CornerDownRight class="muted" size={14} aria-label="then" />}
              <PositionLink position={position} />
              <span class="muted">
                {[members && `joins ${counted(members, "job")}`, retried && "retry", shared && "shared"]
                  .filter(Boolean)
                  .join(", ")}
              </span>
            </span>
          ),
        },
        { title: "State", cell: ({ step }) => <Badge state={step.handover ? "handed over" : step.state} /> },
        { title: "Version", cell: ({ step }) => <span class="clip short">{step.version}</span> },
        {
          title: `Timeline, ${duration(length)}`,
          kind: "fill",
          cell: ({ step }) => (
            <>
              {bar(step)}
              {step.error && (
                <span class="text-bad" title={step.error}>
                  {causeOf(step.error)}
                </span>
              )}
            </>
          ),
        },
        { title: "Took", kind: "number", cell: ({ step }) => step.run_us && duration(Number(step.run_us) / 1_000) },
      ]}
    />
  );
}

export function Timeline({ at }: { at: Position }): JSX.Element {
  const loading = useGet("/queues/{topic}/jobs/{partition}/{offset}/pipeline", at, ({ rows }) =>
    rows.some(({ step }) => isOpen(step)) ? 1_000 : 10_000,
  );
  return (
    <Card title="Pipeline" aside={<span class="muted">Line: since submission. Bar: the last attempt.</span>} flush>
      <Loaded from={loading}>{({ rows }) => <Steps rows={rows} />}</Loaded>
      {loading.data?.partial && (
        <footer class="note muted">Some jobs are not shown. Open a job to see those that follow it.</footer>
      )}
    </Card>
  );
}
