import { Cpu, OctagonX, Pause, Play } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { WindowPicker } from "../components/chart";
import { ask, Command, done, toast } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count } from "../components/values";
import { counted, duration, percent } from "../format";
import { useGet } from "../polling";
import { current } from "../router";
import { useCan } from "../session";
import { Budgets } from "./budgets";
import { describePulse } from "./open-pulses";

function stopName(type: string): string {
  return type === "*" ? "all rigs" : type;
}

/** Why an emergency stop is not silent. */
function doubts(type: string, { open, unchecked, unconfirmed, not_stored }: Schemas["StopStatus"]): string[] {
  const gateways = unconfirmed.map((gateway) => gateway.instance).filter(Boolean);
  const reasons = [
    ...open.flatMap(({ topic, pulse }) => (pulse ? [describePulse(topic, pulse)] : [])),
    ...unchecked,
    gateways.length > 0 ? `No confirmation from ${gateways.join(", ")}` : "",
    not_stored && `The stop is not committed yet: ${not_stored}`,
  ].filter(Boolean);
  return reasons.length > 0 ? reasons : [`The cluster has no evidence about the hardware of ${type}`];
}

async function stop(type: string, now: boolean, reason?: string): Promise<void> {
  const status = await post("/operators/{type}/stop", { type, now, reason });
  if (!now) done(`Stopped ${type}.`, status);
  else if (status.silent) done(`${type} was silent after ${status.confirmed_ms} ms.`, status);
  else
    toast(
      "bad",
      `The stop of ${type} is unconfirmed. Its hardware may be on; check it yourself.`,
      doubts(type, status),
    );
}

function Commands({ type, stopped }: { type: string; stopped?: Schemas["OperatorStop"] }): JSX.Element {
  const askToStop = (now: boolean) => (): void =>
    ask({
      title: `${now ? "Emergency stop of" : "Stop"} ${stopName(type)}?`,
      confirm: now ? "Stop now" : "Stop",
      tone: "danger",
      body: (
        <>
          <p>
            No worker of {stopName(type)} gets jobs until you resume.{" "}
            {now ? "Pulses in progress are interrupted." : "Running jobs can finish."}
          </p>
          <Field name="reason" label="Reason" value={stopped?.reason} placeholder="optional" />
        </>
      ),
      run: ({ reason }: Values) => stop(type, now, reason),
    });
  const resume = (): void =>
    ask({
      title: `Resume ${stopName(type)}?`,
      confirm: "Resume",
      body: <p>Waiting jobs start at once, and may fire hardware.</p>,
      run: async () => done(`Resumed ${stopName(type)}.`, await post("/operators/{type}/resume", { type })),
    });
  return (
    <>
      {stopped ? (
        <Command icon={Play} run={resume}>
          Resume
        </Command>
      ) : (
        <Command icon={Pause} run={askToStop(false)}>
          Stop
        </Command>
      )}
      <Command icon={OctagonX} tone="danger" run={askToStop(true)}>
        {stopped?.now ? "Repeat emergency stop" : "Emergency stop"}
      </Command>
    </>
  );
}

function objective({ success_ppm, latency_ms, latency_ppm }: Schemas["Slo"]): string {
  return [
    success_ppm > 0 && `${success_ppm / 1e4}% succeed`,
    latency_ms !== "0" && `${latency_ppm / 1e4}% within ${duration(latency_ms)}`,
  ]
    .filter(Boolean)
    .join(", ");
}

function Versions({ type, rows }: { type: string; rows: Schemas["VersionReport"][] }): JSX.Element {
  const promotions = useGet("/replays", {}, 10_000).data?.promotions.filter((it) => it.operator_type === type) ?? [];
  const roleOf = (version: string): string | undefined => {
    const last = promotions.findLast((it) => it.version === version || it.retires.includes(version));
    return last && (last.version === version ? "promoted" : "retired");
  };
  const latency = (us: string | null): string => (us === null ? "–" : duration(Number(us) / 1_000));
  return (
    <Table
      label={`Versions of ${type}`}
      rows={rows}
      rowKey={({ record }) => record.version}
      columns={[
        { title: "Version", cell: ({ record }) => <strong class="clip version">{record.version}</strong> },
        {
          title: "Stage",
          cell: ({ record }) => (
            <span>
              <Badge state={record.stage.replace("STAGE_", "")} />{" "}
              {roleOf(record.version) && <Badge state={roleOf(record.version) ?? ""} />}
            </span>
          ),
        },
        {
          title: "SLO",
          kind: "fill",
          cell: ({ record: { slo }, final_slo_state }) =>
            slo ? (
              <>
                <Badge state={final_slo_state} /> <span class="muted">{objective(slo)}</span>
              </>
            ) : (
              <span class="muted">none set</span>
            ),
        },
        { title: "Workers", kind: "number", cell: (row) => <Count of={row.workers} /> },
        { title: "Jobs", kind: "number", cell: (row) => <Count of={row.jobs} /> },
        {
          title: "Errors",
          kind: "number",
          cell: ({ errors, jobs }) =>
            errors > 0 ? <span class="text-bad">{percent(errors / jobs)}</span> : <Count of={0} />,
        },
        rows.some((row) => row.outcomes.failed > row.errors) && {
          title: "Failed later",
          kind: "number",
          cell: (row) => <Count of={row.outcomes.failed - row.errors} tone="bad" />,
        },
        { title: "p50", kind: "number", cell: (row) => latency(row.latency_p50_us) },
        { title: "p99", kind: "number", cell: (row) => latency(row.latency_p99_us) },
      ]}
    />
  );
}

export function Operators(): JSX.Element {
  const window = current().query.window ?? "1h";
  // The figures take longer, and a stop must not wait for them.
  const [listed, versions] = [useGet("/operators", {}, 2_000), useGet("/operator-versions", { window }, 10_000)];
  const processes =
    listed.data?.operators.flatMap(({ registration, ...status }) =>
      registration && status.live ? [{ ...registration, ...status }] : [],
    ) ?? [];
  const [stops, reports, canChange] = [
    listed.data?.stops ?? [],
    versions.data?.versions ?? [],
    useCan()("admin", "operators"),
  ];
  const types = [
    ...new Set([...processes, ...stops, ...reports.map(({ record }) => record)].map((item) => item.operator_type)),
  ].sort();
  const card = (type: string): JSX.Element => {
    const [stopped, own] = [
      stops.find((stop) => stop.operator_type === type),
      processes.filter((process) => process.operator_type === type),
    ];
    return (
      <Card
        key={type}
        title={
          <>
            {stopName(type)} {stopped && <Badge state="stopped" />}
          </>
        }
        aside={canChange && <Commands type={type} stopped={stopped} />}
        flush
      >
        {stopped && (
          <Notice severity="bad">
            {stopped.now ? "Emergency stop" : "Stopped"} by {stopped.subject}, <Ago ms={stopped.time_ms} />
            {stopped.reason && `: ${stopped.reason}`}
            {stopped.queues.length > 0 && `. It holds ${stopped.queues.join(", ")} for every type.`}
          </Notice>
        )}
        <Versions type={type} rows={reports.filter(({ record }) => record.operator_type === type)} />
        {own.length > 0 && (
          <details class="processes">
            <summary>{counted(own.length, "live worker")}</summary>
            <Table
              label={`Workers of ${type}`}
              rows={own}
              rowKey={(row) => row.operator_id + row.instance}
              columns={[
                { title: "Operator", cell: (row) => `${row.operator_id}@${row.version}` },
                {
                  title: "Process",
                  kind: "fill",
                  cell: (row) => <span class="muted">{row.host ? `${row.host}, pid ${row.pid}` : row.instance}</span>,
                },
                {
                  title: "Offers",
                  cell: (row) => [row.hardware_profile, ...row.capabilities].filter(Boolean).join(", "),
                },
                { title: "Schemas", cell: (row) => row.supported_schemas.join(", ") },
                { title: "Running", kind: "number", cell: (row) => <Count of={row.running_jobs} /> },
                { title: "Waits for", cell: (row) => row.waits_for },
                { title: "Heartbeat", cell: (row) => <Ago ms={row.last_heartbeat_ms} /> },
              ]}
            />
          </details>
        )}
      </Card>
    );
  };
  return (
    <Page
      title="Operators"
      about={`Worker services, by type and version.${versions.data?.require_approval ? " Only approved versions get live jobs." : ""}`}
      actions={<WindowPicker selected={window} />}
    >
      <Loaded from={listed}>
        {() => (
          <>
            {types.map(card)}
            <Loaded from={versions}>
              {() =>
                types.length === 0 && (
                  <Card>
                    <Empty icon={Cpu} title="No operators">
                      A worker appears here once it registers with a type and version, as with{" "}
                      <code>arqon work --operator</code>.
                    </Empty>
                  </Card>
                )
              }
            </Loaded>
          </>
        )}
      </Loaded>
      <Budgets />
    </Page>
  );
}
