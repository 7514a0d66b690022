/** Apps: operators that are released together, under one version. */
import { Bird, Package, Percent, Rocket, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Output, type Schemas } from "../api";
import { ask, Command, done, toast } from "../components/commands";
import { Checkbox, Field, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, Count, topicLink } from "../components/values";
import { useGet } from "../polling";
import { link } from "../router";
import { useCan } from "../session";
import { Canary, CanaryFields, ShareField } from "./replay-canary";

type App = Schemas["AppReport"];
type Version = App["versions"][number];
interface Props {
  app: App;
  of: Version;
}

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
function EvidenceFields({ app }: { app: App }): JSX.Element {
  return (
    <>
      <p>All its queues change together. The newest replay of each is compared again and recorded.</p>
      {!app.live && <Field name="queue" label="All its queues, except Python tasks" />}
      <details>
        <summary>Evidence and removed queues</summary>
        <div class="stack">
          <Field name="rules" label="Comparison rules, in TOML" rows={3} />
          <Field
            name="condition"
            label="Promote only if"
            hint="For every queue. By default, its verdict must be pass."
          />
          <Field name="without_replay" label="Queues to release without a replay" />
          <Field name="remove" label="Queues to leave without a worker" />
          {!app.live && <Field name="replaces" label="Version that it replaces" placeholder="detected" />}
        </div>
      </details>
    </>
  );
}

function askToRelease({ app, of: { version, phase, rolled_back } }: Props, verb: string, isCanary: boolean): void {
  const isRunning = phase === "canary";
  const share = app.canaries.find((canary) => canary.phase === "running")?.share ?? 0;
  const list = (text = ""): string[] | undefined => text.match(/[^\s,]+/g) ?? undefined;
  const run = async ({ queue, without_replay, remove, retry, ...rest }: Values): Promise<void> =>
    report(
      await post("/apps/{name}/promote", {
        canary_percent: isRunning ? "100" : undefined,
        ...rest,
        name: app.name,
        version,
        queue: list(queue),
        without_replay: list(without_replay),
        remove: list(remove),
        retry: retry ? true : undefined,
      }),
    );
  const body = (
    <>
      {!isRunning && <EvidenceFields app={app} />}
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

function Commands({ app, of }: Props): JSX.Element {
  const { version, phase, replaces, queues } = of;
  const isCanary = phase === "canary";
  const release = (icon: typeof Bird, verb: string, isShare: boolean): JSX.Element => (
    <Command icon={icon} run={() => askToRelease({ app, of }, verb, isShare)}>
      {verb}
    </Command>
  );
  const undo = (): void =>
    ask({
      title: `Undo ${app.name}@${version}?`,
      confirm: "Undo",
      body: (
        <p>
          The jobs of all its queues, including its open pipelines, will go to{" "}
          {replaces ? `version ${replaces}` : "the version before it"}, whose workers must be running.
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
      {isCanary && [release(Percent, "Change share", true), release(Rocket, "Complete", false)]}
      {!app.canary &&
        phase !== "live" &&
        queues.some((queue) => queue.workers > 0) && [
          release(Bird, "Start a canary", true),
          release(Rocket, "Promote", false),
        ]}
    </>
  );
}

function VersionCard({ app, of }: Props): JSX.Element {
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
            {name} <Badge state={of.rolled_back ? "rolled back" : of.phase} />
          </>
        }
        aside={of.queues.every(({ topic }) => can("admin", topic)) && <Commands app={app} of={of} />}
        flush
      >
        <Table
          label={`Queues of ${name}`}
          rows={isGone ? [] : of.queues}
          rowKey={({ topic }) => topic}
          columns={[
            { title: "Queue", kind: "fill", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
            {
              title: "Replay",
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

export function Apps({ name }: { name?: string }): JSX.Element {
  const loading = useGet("/apps", {});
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
                  <VersionCard key={version.version} app={app} of={version} />
                ))}
              </>
            ))
          )
        }
      </Loaded>
    </Page>
  );
}
