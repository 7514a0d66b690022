/** One replay: its progress, its comparison, and the decision to promote. */
import { ArrowRight, Ban, Bird, Package, Pause, Play, Rocket, SlidersHorizontal, Trash2, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { get, post, type Input, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Checkbox, Field, listOf, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Loaded, Notice } from "../components/states";
import { Ago, Badge, Meter, topicLink } from "../components/values";
import { count, duration, percent } from "../format";
import { useGet, useLoad } from "../polling";
import { current, go, link, linkWith } from "../router";
import { useCan } from "../session";
import { acceptedIn, AcceptFields, OverrideField, StoredVerdict } from "./findings";
import { Canary, CanaryFields, isAborted } from "./replay-canary";
import { ChangedFields, Distributions, WorstChanges } from "./replay-changes";
import { NewErrors, NoisyFields, RunTime, Score, Steps, WorstGroup, Verdict, type Comparison } from "./replay-verdict";
import { isPromoted } from "./replays";

type Status = Schemas["ReplayStatus"];
type Options = Input<"/replays/{name}/comparison">;
type Counts = Schemas["Comparison"]["counts"];

const CLASSES = [
  ["equal", "good"],
  ["changed", "warn"],
  ["newly_failing", "bad"],
  ["newly_fixed", "info"],
  ["both_failed", "plain"],
  ["missing", "plain"],
  ["only_new", "plain"],
  ["skipped", "plain"],
  ["unreadable", "plain"],
  ["unjudged", "plain"],
] as const;

const RULES_EXAMPLE = `[[rule]]
schema = "*"
ignore = ["took_ms"]
tolerance = [{ path = "score", absolute = 0.01 }]
cosine = [{ path = "vector", at_least = 0.99 }]`;

function differing(counts: Counts): number {
  return counts.changed + counts.newly_failing + counts.newly_fixed + counts.missing;
}

/** The worst jobs, and then that of each field that would otherwise have no example. */
function listed(
  { worst, changed_content, paths }: Schemas["Comparison"],
  hasEnded: boolean,
): Schemas["JobDifference"][] {
  const all = [...worst, ...changed_content, ...paths.flatMap((path) => path.worst ?? [])].filter(
    ({ kind }) => hasEnded || kind !== "missing",
  );
  // Whatever their scale, differences between numbers come after flipped labels.
  const rank = ({ kind, measure }: Schemas["JobDifference"]): number =>
    kind === "missing" || kind === "newly_fixed" ? 2 : Number(measure === "absolute");
  all.sort((one, other) => rank(one) - rank(other));
  return all.filter((job, index) => all.findIndex((other) => other.reference === job.reference) === index);
}

function askForRules({
  rules,
  condition,
  group,
  min_jobs,
  score,
  score_by,
  not_worse_by,
  lower_is_better,
}: Options): void {
  const body = (
    <>
      <p>Rules decide which differences count. They are part of this page's address, so you can share them.</p>
      <Field name="rules" label="Rules, in TOML" rows={8} value={rules} placeholder={RULES_EXAMPLE} />
      <Field
        name="condition"
        label="Promote only if"
        value={condition}
        placeholder="data.changed_rate < 0.01"
        hint="A further requirement, which waives only what it limits."
      />
      <div class="fields">
        <Field name="min_jobs" label="Jobs that must succeed in both" value={min_jobs} placeholder="1" />
        <Field name="group" label="Group of the old results" value={group} placeholder="detected" />
      </div>
      <details open={Boolean(score)}>
        <summary>Score</summary>
        <div class="stack">
          <Field
            name="score"
            label="Score of a result"
            value={score}
            placeholder="result.label == input.label"
            hint="A CEL expression over input and result."
          />
          <div class="fields">
            <Field name="not_worse_by" label="Mean may be worse by" value={not_worse_by} placeholder="only reported" />
            <Field name="score_by" label="Break down by input field" value={score_by} />
          </div>
          <Checkbox name="lower_is_better" checked={lower_is_better}>
            Lower is better
          </Checkbox>
        </div>
      </details>
    </>
  );
  ask({
    title: "Comparison rules",
    confirm: "Compare",
    body,
    run: (values) => go(linkWith({ lower_is_better: undefined, ...values, job: undefined })),
  });
}

function askToPromote(
  replay: Status,
  { old_versions, findings }: Comparison,
  options: Options,
  verdict?: Schemas["StoredVerdict"] | null,
  canary?: { last?: Schemas["CanaryStatus"] | null },
): void {
  const run = async ({ retire, retry, ...limits }: Values, form: HTMLFormElement): Promise<void> => {
    const promotion = await post("/replays/{name}/promote", {
      ...options,
      ...limits,
      accept: acceptedIn(form),
      retire: listOf(retire),
      retry: retry ? true : undefined,
    });
    done(`${promotion.topic} is now ${canary ? "partly " : ""}served by ${replay.operator}.`, promotion);
  };
  const body = (
    <>
      <p>
        {replay.operator} will get {canary && "a share of "}the live jobs of{" "}
        {replay.spec.pipeline ? "its queue" : replay.spec.source}. The comparison is checked again and recorded.{" "}
        {canary ? "The cluster rolls it back if it exceeds a limit." : "You can undo this."}
      </p>
      {canary && <CanaryFields />}
      <Field
        name="retire"
        label={canary ? "Versions that it replaces" : "Versions that get no more jobs"}
        required
        value={old_versions.filter((version) => version !== replay.spec.version).join(", ")}
      />
      <AcceptFields findings={findings} required={verdict?.outcome !== "refused"} />
      <OverrideField name={replay.operator} verdict={verdict} />
      {canary?.last && isAborted(canary.last) && (
        <Checkbox name="retry" required>
          Try again, although its last canary was {canary.last.phase.replace("_", " ")}
        </Checkbox>
      )}
    </>
  );
  const title = canary ? `Start a canary of ${replay.operator}?` : `Promote ${replay.operator}?`;
  ask({ title, confirm: canary ? "Start canary" : "Promote", body, run });
}

function Lifecycle({ replay: { name, phase } }: { replay: Status }): JSX.Element {
  const change = (action: "pause" | "resume" | "cancel" | "delete", verb: string) => async (): Promise<void> => {
    done(`${verb} ${name}.`, await post("/replays/{name}", { name, action }));
    if (action === "delete") go(link("replays"));
  };
  if (phase === "done" || phase === "cancelled") {
    return (
      <Command
        icon={Trash2}
        run={() =>
          ask({
            title: `Delete ${name}?`,
            confirm: "Delete",
            tone: "danger",
            body: <p>Its results can no longer be compared. A promotion stays in effect.</p>,
            run: change("delete", "Deleted"),
          })
        }
      >
        Delete
      </Command>
    );
  }
  return (
    <>
      {phase === "paused" ? (
        <Command icon={Play} run={change("resume", "Resumed")}>
          Resume
        </Command>
      ) : (
        <Command icon={Pause} run={change("pause", "Paused")}>
          Pause
        </Command>
      )}
      <Command
        icon={Ban}
        run={() =>
          ask({
            title: `Cancel ${name}?`,
            confirm: "Cancel replay",
            tone: "danger",
            body: <p>The results so far can still be compared.</p>,
            run: change("cancel", "Cancelled"),
          })
        }
      >
        Cancel replay
      </Command>
    </>
  );
}

function Undo({ name, promotion }: { name: string; promotion: Schemas["Promotion"] }): JSX.Element {
  const served = `${promotion.topic} is served as before version ${promotion.version} was promoted`;
  const run = async (): Promise<void> =>
    done(`Undid the promotion of version ${promotion.version}.`, await post("/replays/{name}/undo", { name }));
  return (
    <Command
      icon={Undo2}
      run={() =>
        ask({
          title: "Undo the promotion?",
          confirm: "Undo",
          body: <p>After this, {served}. A worker of the earlier version must be running.</p>,
          run,
        })
      }
    >
      Undo promotion
    </Command>
  );
}

function Progress({ replay: { completion, jobs, job_count, waiting, spec } }: { replay: Status }): JSX.Element {
  return (
    <>
      <div class="row nowrap progress">
        <Meter label="Progress of the replay" share={completion ?? 0} />
        <span>
          {completion === null
            ? "progress unknown"
            : `${percent(completion)}, ${count(jobs ?? 0)}${job_count ? ` of ${count(job_count)}` : ""} jobs ${spec.pipeline ? "finished" : "delivered"}`}
        </span>
      </div>
      {waiting && <Notice severity="warn">{waiting}</Notice>}
    </>
  );
}

/** Until a replay has ended, the jobs without a new result are still to come. */
function Outcomes({ counts, hasEnded }: { counts: Counts; hasEnded: boolean }): JSX.Element {
  const shown = CLASSES.filter(([name], index) => index < 3 || counts[name] > 0);
  return (
    <>
      <div class="outcome-bar" aria-hidden="true">
        {shown.map(
          ([name, tone]) => counts[name] > 0 && <span class={`fill-${tone}`} style={{ flexGrow: counts[name] }} />,
        )}
      </div>
      <dl class="outcomes">
        {shown.map(([name, tone]) => (
          <div>
            <dt>
              <i class={`fill-${tone}`} />
              {name === "missing" && !hasEnded ? "not run yet" : name.replace("_", " ")}
            </dt>
            <dd>
              <strong>{count(counts[name])}</strong>{" "}
              <span class="muted">
                {percent(
                  counts[name] / Math.max(counts.jobs + counts.skipped + counts.unreadable + counts.unjudged, 1),
                )}
                {name === "changed" && counts.undecided > 0 && `, ${count(counts.undecided)} may be noise`}
              </span>
            </dd>
          </div>
        ))}
      </dl>
    </>
  );
}

export function Replay({ name }: { name: string }): JSX.Element {
  const status = useGet("/replays/{name}", { name }, ({ replay }) => (replay.ended_ms ? 5_000 : 1_000));
  const [replay, promotions] = [status.data?.replay, status.data?.promotions ?? []];
  const { rules, condition, group, min_jobs, score, score_by, not_worse_by, lower_is_better } = current().query;
  const scoring = { score, score_by, not_worse_by, lower_is_better: lower_is_better ? true : undefined };
  const [options, hasEnded] = [{ name, rules, condition, group, min_jobs, ...scoring }, Boolean(replay?.ended_ms)];
  const { canary, verdict } = status.data ?? {};
  // A baseline may still be running after the replay has ended, which a warning reports.
  const compared = useLoad(
    replay ? JSON.stringify([replay.id, hasEnded, options]) : null,
    (signal) => get("/replays/{name}/comparison", options, signal),
    ({ warnings }) => (hasEnded && !warnings.some((warning) => warning.includes("not done yet")) ? Infinity : 2_000),
  );
  const [comparison, can] = [compared.data, useCan()];
  const canChange = replay && can("admin", replay.spec.source);
  const own = promotions.findLast((promotion) => promotion.replay === replay?.id);
  const latest = promotions.findLast((it) => it.topic === own?.topic && it.operator_type === own.operator_type);
  const promotion = latest?.replay === replay?.id ? latest : undefined;
  const app = status.data?.app ?? promotion?.app;
  const canRelease = canChange && !app;
  const isOpen = !promotion && canary?.phase !== "running";

  const labels: [string, string] = [
    replay?.spec.pipeline
      ? "recorded results"
      : comparison?.old_versions.map((version) => `${replay?.spec.operator_type ?? ""}@${version}`).join(", ") ||
        "original results",
    replay?.operator ?? "",
  ];
  const actions = replay && (
    <>
      <button onClick={() => askForRules(options)}>
        <SlidersHorizontal size={14} />
        Rules{(rules ?? score) && " (set)"}
      </button>
      {canChange && !(hasEnded && canary?.phase === "running") && <Lifecycle replay={replay} />}
      {app && (
        <a class="button" href={link(`apps/${app}`)}>
          <Package size={14} />
          Release with app {app}
        </a>
      )}
      {canRelease && promotion && <Undo name={name} promotion={promotion} />}
      {canRelease && isOpen && hasEnded && comparison && !replay.spec.baseline && (
        <>
          <Command icon={Bird} run={() => askToPromote(replay, comparison, options, verdict, { last: canary })}>
            Start a canary
          </Command>
          {!isAborted(canary) && (
            <Command
              icon={Rocket}
              tone={comparison.blocked === null ? "primary" : undefined}
              run={() => askToPromote(replay, comparison, options, verdict)}
            >
              Promote
            </Command>
          )}
        </>
      )}
    </>
  );
  return (
    <Page
      title={name}
      trail={[["Replays", "replays"]]}
      badge={replay && <Badge state={isPromoted(replay, promotions) ? "promoted" : replay.phase} />}
      actions={actions}
    >
      <Loaded from={status}>
        {({ replay }) => (
          <>
            {canary && <Canary canary={canary} replay={canRelease ? name : undefined} />}
            <Card>
              <div class="stack">
                <div class="row">
                  <span class="versions">
                    <span>{labels[0]}</span>
                    <ArrowRight size={16} aria-label="to" />
                    <span>{labels[1]}</span>
                  </span>
                  <span class="grow" />
                  <span class="muted">
                    {replay.spec.sample > 0
                      ? `${replay.spec.sample / 1e4}% of`
                      : replay.spec.pipeline
                        ? "Pipelines from"
                        : "Jobs of"}{" "}
                    <a href={topicLink(replay.spec.source)}>{replay.spec.source}</a>
                    {replay.spec.filter && (
                      <>
                        {" "}
                        where <code>{replay.spec.filter}</code>
                      </>
                    )}
                    , started <Ago ms={replay.created_ms} />
                    {replay.ended_ms && `, took ${duration(Number(replay.ended_ms) - Number(replay.created_ms))}`}
                  </span>
                </div>
                {!hasEnded && <Progress replay={replay} />}
                <Loaded
                  from={
                    comparison
                      ? {
                          ...compared,
                          data: {
                            ...comparison,
                            warnings: comparison.warnings.filter(
                              (warning) => !warning.startsWith("the replay is not done yet"),
                            ),
                          },
                        }
                      : compared
                  }
                >
                  {(comparison) => (
                    <>
                      <Outcomes counts={comparison.summary.counts} hasEnded={hasEnded} />
                      <RunTime summary={comparison.summary} />
                      <WorstGroup summary={comparison.summary} />
                      {promotion && (
                        <Notice severity="good">
                          <strong>Promoted</strong> <Ago ms={promotion.time_ms} />. {replay.operator} gets the live jobs
                          instead of version {promotion.retires.join(", ")}.
                        </Notice>
                      )}
                      {verdict?.outcome === "refused" && <StoredVerdict verdict={verdict} />}
                      {hasEnded && (
                        <Verdict
                          comparison={comparison}
                          condition={condition}
                          isOpen={isOpen && !isAborted(canary) && !app && verdict?.outcome !== "refused"}
                        />
                      )}
                    </>
                  )}
                </Loaded>
              </div>
            </Card>
            {comparison && (
              <>
                <Steps steps={comparison.steps} />
                <NewErrors summary={comparison.summary} />
                {comparison.summary.score && <Score score={comparison.summary.score} />}
                <NoisyFields summary={comparison.summary} />
                <WorstChanges
                  replay={replay}
                  labels={labels}
                  group={comparison.groups.length === 1 ? comparison.groups[0] : undefined}
                  worst={listed(comparison.summary, hasEnded)}
                  differing={differing(comparison.summary.counts) - (hasEnded ? 0 : comparison.summary.counts.missing)}
                />
                <div class="columns">
                  <ChangedFields summary={comparison.summary} />
                  <Distributions summary={comparison.summary} />
                </div>
              </>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
