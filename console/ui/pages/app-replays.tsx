/** The replays of an app's version, and what the release gate finds in them. */
import type { JSX } from "preact";
import { get, post, type Schemas } from "../api";
import { ask, done } from "../components/commands";
import { Checkbox, Field, listOf, type Values } from "../components/form";
import { Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count } from "../components/values";
import { counted } from "../format";
import { useLoad } from "../polling";
import { link } from "../router";
import { FindingTable } from "./findings";
import { ReplayProgress } from "./replays";

type Version = Schemas["AppReport"]["versions"][number];
type Replay = Schemas["ReplayStatus"];

export function replaysOf({ version, queues }: Version, all: Replay[]): Replay[] {
  return all.filter(
    ({ spec }) => spec.version === version && !spec.baseline && queues.some(({ topic }) => topic === spec.source),
  );
}

export function askToReplay(name: string, { version, phase }: Version, replays: Replay[]): void {
  const run = async ({ sample, recorded, baseline, retry }: Values): Promise<void> => {
    const started = await post("/apps/{name}/replay", {
      name,
      version,
      sample,
      recorded: listOf(recorded),
      baseline: Boolean(baseline),
      retry: Boolean(retry) || phase !== "not promoted",
    });
    const nothing = "No retained job reaches a task that may run.";
    done(started.replayed ? `Started the replay of ${name}@${version}.` : nothing, started);
  };
  const body = (
    <>
      <p>
        A sample of the retained pipelines runs on this version, as in a release. Only tasks that are{" "}
        <code>replay_safe</code> run, and nothing is promoted. The console does not read your release file.
      </p>
      <div class="fields">
        <Field name="sample" label="Pipelines from each task" placeholder="200" />
        <Field name="recorded" label="Further tasks that must not run" placeholder="none" />
      </div>
      <Checkbox name="baseline">Also measure how much the live version's results vary</Checkbox>
      {replays.length > 0 && <Checkbox name="retry">Discard its earlier replays, and take a new sample</Checkbox>}
    </>
  );
  ask({ title: `Replay ${name}@${version}`, confirm: "Start replay", body, run });
}

function Findings({ name, version, replays }: { name: string; version: string; replays: Replay[] }): JSX.Element {
  const judged = useLoad(
    replays.map(({ id }) => id).join(),
    (signal) => get("/apps/{name}/findings", { name, version }, signal),
    Infinity,
  );
  return (
    <Loaded from={judged}>
      {({ findings, jobs }) =>
        findings.length > 0 ? (
          <FindingTable label={`Findings of ${name}@${version}`} findings={findings} />
        ) : (
          <div class="card-body">
            <Notice severity="good">{`No findings in ${counted(jobs, "replayed job")}`}</Notice>
          </div>
        )
      }
    </Loaded>
  );
}

export function AppReplays(props: { name: string; version: string; replays: Replay[] }): JSX.Element {
  const { name, version, replays } = props;
  return (
    <>
      {replays.length > 0 && replays.every(({ ended_ms }) => ended_ms) && <Findings {...props} />}
      <Table
        label={`Replays of ${name}@${version}`}
        rows={replays}
        limit={10}
        rowKey={({ id }) => id}
        detail={({ waiting }) => waiting && <Notice severity="warn">{waiting}</Notice>}
        columns={[
          { title: "Replay", kind: "fill", cell: ({ name }) => <a href={link(`replays/${name}`)}>{name}</a> },
          { title: "State", cell: ({ phase }) => <Badge state={phase} /> },
          { title: "Progress", cell: (replay) => <ReplayProgress replay={replay} /> },
          { title: "Jobs", kind: "number", cell: ({ jobs }) => <Count of={jobs} /> },
          { title: "Started", cell: ({ created_ms }) => <Ago ms={created_ms} /> },
        ]}
      />
    </>
  );
}
