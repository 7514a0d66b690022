/** Apps: operators that are released together, under one version. */
import { Bird, Package, Percent, Play, Rocket, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { get, post, type Output, type Schemas } from "../api";
import { ask, Command, done, toast } from "../components/commands";
import { Checkbox, Field, listOf, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count, topicLink } from "../components/values";
import { useGet } from "../polling";
import { link } from "../router";
import { useCan } from "../session";
import { AppReplays, askToReplay, replaysOf } from "./app-replays";
import { LatestFailures, useFailures } from "./failures";
import { acceptedIn, AcceptFields, needsOverride, OverrideField, StoredVerdict } from "./findings";
import { Canary, CanaryFields, ShareField } from "./replay-canary";

type App = Schemas["AppReport"];
type Version = App["versions"][number];
interface Props {
  app: App;
  of: Version;
  replays: Schemas["ReplayStatus"][];
}

const FAILURE_WINDOW = "24h";

/** The live version first, then the canary, and the others from the newest on. */
function inOrder(versions: Version[]): Version[] {
  const rank = (version: Version): number => ["canary", "live"].indexOf(version.phase);
  return versions.toReversed().sort((one, other) => rank(other) - rank(one));
}

function report(change: Output<"/apps/{name}/undo", "post">): void {
  if (change.unserved.length > 0) toast("warn", change.message, change.warnings);
  else done(change.message, change);
}

/** What a version that is not yet a canary must show. */
function EvidenceFields({ app, findings }: { app: App; findings: Schemas["Finding"][] }): JSX.Element {
  return (
    <>
      <p>All its queues change together. Its newest replays are compared again, and the verdict is stored.</p>
      <AcceptFields findings={findings} />
      {!app.live && <Field name="queue" label="All its queues, except Python tasks" />}
      <details>
        <summary>Evidence and removed queues</summary>
        <div class="stack">
          <Field name="rules" label="Comparison rules, in TOML" rows={3} />
          <Field
            name="condition"
            label="Promote only if"
            placeholder="data.changed_rate < 0.01"
            hint="A further requirement for every replay."
          />
          <Field name="without_replay" label="Queues to release without a replay" />
          <Field name="remove" label="Queues to leave without a worker" />
          {!app.live && <Field name="replaces" label="Version that it replaces" placeholder="detected" />}
        </div>
      </details>
    </>
  );
}

async function askToRelease({ app, of }: Props, verb: string, isCanary: boolean): Promise<void> {
  const { version, phase, rolled_back, verdict } = of;
  const isRunning = phase === "canary";
  const judged = isRunning ? undefined : await get("/apps/{name}/findings", { name: app.name, version });
  const share = app.canaries.find((canary) => canary.phase === "running")?.share ?? 0;
  const run = async ({ queue, without_replay, remove, retry, ...rest }: Values, form: HTMLFormElement): Promise<void> =>
    report(
      await post("/apps/{name}/promote", {
        canary_percent: isRunning ? "100" : undefined,
        ...rest,
        name: app.name,
        version,
        queue: listOf(queue),
        without_replay: listOf(without_replay),
        remove: listOf(remove),
        accept: acceptedIn(form),
        retry: retry ? true : undefined,
      }),
    );
  const body = (
    <>
      <OverrideField name={`${app.name}@${version}`} verdict={verdict} />
      {judged && <EvidenceFields app={app} findings={judged.findings} />}
      {isCanary && (isRunning ? <ShareField share={share} /> : <CanaryFields />)}
      {!isCanary && isRunning && <Field name="canary_min_jobs" label="Jobs that the canary must have run" />}
      {!isCanary && <Field name="drain" label="Time for the old version to finish its pipelines" placeholder="24h" />}
      {isCanary && rolled_back && (
        <Checkbox name="retry" required>
          Try again, although it was rolled back
        </Checkbox>
      )}
    </>
  );
  ask({ title: `${verb}: ${app.name}@${version}`, confirm: verb, body, run });
}

/** Whether the version could be replayed and promoted now. */
function isCandidate({ app, of }: Props): boolean {
  return !app.canary && of.phase !== "live" && of.queues.some((queue) => queue.workers > 0);
}

function Commands(props: Props): JSX.Element {
  const { app, of, replays } = props;
  const { version, phase, replaces, verdict } = of;
  const mayOverride = useCan()("admin", "operators");
  const mayPromote = mayOverride || !needsOverride(verdict);
  const isCanary = phase === "canary";
  const release = (icon: typeof Bird, verb: string, isShare: boolean): JSX.Element => (
    <Command icon={icon} run={() => askToRelease(props, verb, isShare)}>
      {verb}
    </Command>
  );
  const undo = (): void =>
    ask({
      title: `Undo ${app.name}@${version}?`,
      confirm: "Undo",
      body: (
        <p>
          {replaces
            ? `The jobs of all its queues, including its open pipelines, will go to version ${replaces}, whose workers must be running.`
            : `No version of ${app.name} will get live jobs until you promote one.`}
        </p>
      ),
      run: async () => report(await post("/apps/{name}/undo", { name: app.name, version })),
    });
  return (
    <>
      {(isCanary || (phase === "live" && !app.canary)) && (
        <Command icon={Undo2} run={undo}>
          Undo
        </Command>
      )}
      {isCanary && mayPromote && [release(Percent, "Change share", true), release(Rocket, "Complete", false)]}
      {isCandidate(props) && (
        <Command icon={Play} run={() => askToReplay(app.name, of, replays)}>
          Replay
        </Command>
      )}
      {isCandidate(props) && mayPromote && [release(Bird, "Start a canary", true), release(Rocket, "Promote", false)]}
    </>
  );
}

function VersionCard(props: Props): JSX.Element {
  const { app, of, replays } = props;
  const can = useCan();
  const name = `${app.name}@${of.version}`;
  const isOld = of.phase === "draining" || of.phase === "retired";
  const isGone = of.can_stop && of.queues.every((queue) => queue.workers === 0);
  const canaries = app.canaries.filter(({ operator }) => operator.endsWith(`@${of.version}`));
  return (
    <>
      <Card
        title={
          <>
            <a href={link(`apps/${app.name}`)}>{name}</a> <Badge state={of.rolled_back ? "rolled back" : of.phase} />
          </>
        }
        aside={of.queues.every(({ topic }) => can("admin", topic)) && <Commands {...props} />}
        flush
      >
        {of.verdict && (
          <div class="card-body">
            <StoredVerdict verdict={of.verdict} />
          </div>
        )}
        {isCandidate(props) && of.phase === "not promoted" && (
          <AppReplays name={app.name} version={of.version} replays={replays} />
        )}
        <Table
          limit={10}
          label={`Queues of ${name}`}
          rows={isGone ? [] : of.queues}
          rowKey={({ topic }) => topic}
          columns={[
            { title: "Queue", kind: "fill", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
            of.queues.some(({ replay }) => replay) && {
              title: "Promoted on the replay",
              cell: ({ replay }) => replay && <a href={link(`replays/${replay.replace(/@[^@]*$/, "")}`)}>{replay}</a>,
            },
            of.phase === "draining" && {
              title: "Open jobs",
              kind: "number",
              cell: (row) => <Count of={row.pinned_jobs} />,
            },
            isOld && { title: "Running", kind: "number", cell: (row) => <Count of={row.running_jobs} /> },
            { title: "Workers", kind: "number", cell: (row) => <Count of={row.workers} /> },
          ]}
        />
        <footer class="note">
          <span>{of.summary}</span>
          <span class="muted">{of.since_ms && <Ago ms={of.since_ms} />}</span>
        </footer>
      </Card>
      {(of.phase === "canary" || (of.rolled_back && !isGone)) &&
        canaries.map((canary) => <Canary title={`Canary of ${name} on ${canary.topic}`} canary={canary} />)}
    </>
  );
}

/** The cluster lists a version that was never promoted only while it has workers, but keeps its verdict. */
function OtherVerdicts({ app }: { app: App }): JSX.Element | null {
  const others = app.verdicts.filter(({ version }) => app.versions.every((it) => it.version !== version));
  if (others.length === 0) return null;
  return (
    <Card title={`Other versions of ${app.name}`} flush>
      <Table
        label={`Other versions of ${app.name}`}
        rows={others.toReversed()}
        limit={10}
        rowKey={({ version }) => version}
        columns={[
          { title: "Version", cell: ({ version }) => `${app.name}@${version}` },
          { title: "Verdict", cell: ({ outcome }) => <Badge state={outcome} /> },
          { title: "Reason", kind: "fill", cell: ({ reason }) => <span class="wrap">{reason}</span> },
          { title: "By", cell: ({ by }) => by },
          { title: "When", cell: ({ time_ms }) => <Ago ms={time_ms} /> },
        ]}
      />
    </Card>
  );
}

function AppFailures({ app }: { app: string }): JSX.Element {
  const failures = useFailures({ app, ended_since: FAILURE_WINDOW });
  return <LatestFailures from={failures} href={link("failures", { app, window: FAILURE_WINDOW })} />;
}

export function Apps({ name }: { name?: string }): JSX.Element {
  const loading = useGet("/apps", {});
  const replays = useGet("/replays", {}, 2_000).data?.replays ?? [];
  const apps = loading.data?.apps.filter((app) => !name || app.name === name) ?? [];
  return (
    <Page
      title={name ?? "Apps"}
      trail={name ? [["Apps", "apps"]] : undefined}
      about="The tasks of an app have one version, and are released together."
    >
      <Loaded from={loading}>
        {() =>
          apps.length === 0 ? (
            <Card>
              <Empty icon={Package} title={name ? "No such app" : "No apps"}>
                An app appears here once a worker names it, as with <code>App("search", version="1")</code>.
              </Empty>
            </Card>
          ) : (
            apps.map((app) => (
              <>
                {app.unserved.length > 0 && (
                  <Notice severity="bad">{`No worker of ${app.name} takes the jobs of ${app.unserved.join(", ")}.`}</Notice>
                )}
                {inOrder(app.versions).map((version) => (
                  <VersionCard key={version.version} app={app} of={version} replays={replaysOf(version, replays)} />
                ))}
                <OtherVerdicts app={app} />
                {name && <AppFailures app={name} />}
              </>
            ))
          )
        }
      </Loaded>
    </Page>
  );
}
