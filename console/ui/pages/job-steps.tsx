/** The steps that a job has recorded, with their times and values. */
import { ChevronDown, ChevronRight } from "lucide-preact";
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Schemas } from "../api";
import { Card, Facts } from "../components/layout";
import { Table } from "../components/table";
import { Badge, toneOf } from "../components/values";
import { duration, size, timestamp } from "../format";

type Step = Schemas["RecordedStep"];

function textOf(value: Step["value"]): string {
  if (!value) return "";
  if (value.payload_artifact) return value.payload_artifact;
  const isWhole = new TextEncoder().encode(value.payload).length === value.payload_size;
  return isWhole ? (value.payload ?? "") : `${value.payload?.concat("… ") ?? ""}(${size(value.payload_size ?? 0)})`;
}

function endOf({ time_ms, run_us, state }: Step, now: number): number {
  return state === "running" ? Math.max(now, Number(time_ms)) : Number(time_ms) + Number(run_us) / 1_000;
}

function Details({ step }: { step: Step }): JSX.Element {
  const code = (text: string) => text && <code class="wrapped">{text}</code>;
  return (
    <Facts
      facts={{
        Started: timestamp(step.time_ms),
        Worker: step.worker,
        Group: step.group,
        Arguments: code(textOf(step.arguments)),
        [step.state === "raised" ? "Error" : "Value"]: code(step.error ?? textOf(step.value)),
      }}
    />
  );
}

export function RecordedSteps({ steps }: { steps: Schemas["RecordedSteps"] }): JSX.Element | null {
  const [open, setOpen] = useState<number>();
  const rows = [...steps.calls, ...(steps.checkpoint ? [steps.checkpoint] : [])].map((step, key) => ({ step, key }));
  if (rows.length === 0) return null;
  const now = Date.now();
  const first = rows.reduce((time, { step }) => Math.min(time, Number(step.time_ms)), Infinity);
  const length = rows.reduce((time, { step }) => Math.max(time, endOf(step, now) - first), 1);
  const bar = (step: Step) => ({
    left: `${((Number(step.time_ms) - first) / length) * 100}%`,
    width: `${((endOf(step, now) - Number(step.time_ms)) / length) * 100}%`,
  });
  return (
    <Card
      title="Recorded steps"
      aside={!steps.has_values && <span class="muted">Their values need permission to read the queue.</span>}
      flush
    >
      <Table
        label="Recorded steps"
        rows={rows}
        rowKey={({ key }) => key}
        detail={({ step, key }) => key === open && <Details step={step} />}
        columns={[
          { title: "Attempt", cell: ({ step }) => step.attempt },
          {
            title: "Step",
            cell: ({ step, key }) => (
              <span class="row nowrap">
                <button
                  class="quiet"
                  aria-expanded={key === open}
                  aria-label={`Details of ${step.name || "the checkpoint"}`}
                  onClick={() => setOpen(key === open ? undefined : key)}
                >
                  {key === open ? <ChevronDown size={14} /> : <ChevronRight size={14} />}
                </button>
                <span class="clip short">{step.name || "Latest checkpoint"}</span>
              </span>
            ),
          },
          { title: "State", cell: ({ step }) => <Badge state={step.state} /> },
          steps.has_values && {
            title: "Value",
            cell: ({ step }) => <span class="clip short mono">{step.error ?? textOf(step.value)}</span>,
          },
          {
            title: `Timeline, ${duration(length)}`,
            kind: "fill",
            cell: ({ step }) => (
              <span class={`spans tone-${toneOf(step.state)}`} title={timestamp(step.time_ms)}>
                <b style={bar(step)} />
              </span>
            ),
          },
          { title: "Took", kind: "number", cell: ({ step }) => step.run_us && duration(Number(step.run_us) / 1_000) },
        ]}
      />
    </Card>
  );
}
