/** One replay: its progress, its comparison, and the decision to promote. */
import { ArrowRight, Ban, Pause, Play, Rocket, SlidersHorizontal, Trash2, Undo2 } from "lucide-preact";
import type { JSX } from "preact";
import { get, post, type Input, type Output, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Checkbox, Field, type Values } from "../components/form";
import { Card, Page } from "../components/layout";
import { Loaded, Notice } from "../components/states";
import { Ago, Badge, Meter, topicLink } from "../components/values";
import { count, counted, duration, percent, sentence } from "../format";
import { useGet, useLoad } from "../polling";
import { current, go, link, linkWith } from "../router";
import { useCan } from "../session";
import { ChangedFields, Distributions, WorstChanges } from "./replay-changes";
import { isPromoted } from "./replays";

type Status = Schemas["ReplayStatus"];
type Comparison = Output<"/replays/{name}/comparison">;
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
function listed({ worst, paths }: Schemas["Comparison"], hasEnded: boolean): Schemas["JobDifference"][] {
  const all = [...worst, ...paths.flatMap((path) => path.worst ?? [])].filter(
    ({ kind }) => hasEnded || kind !== "missing",
  );
  return all.filter((job, index) => all.findIndex((other) => other.reference === job.reference) === index);
}

function askForRules({ rules, condition, group, min_jobs }: Options): void {
  const body = (
    <>
      <p>Rules decide which differences count. They are part of this page's address, so you can share them.</p>
      <Field
        name="rules"
        label="Rules, in TOML"
        rows={8}
        value={rules}
        placeholder={RULES_EXAMPLE}
        hint="The same as the file of arqon replay diff --rules."
      />
      <Field
        name="condition"
        label="Promote only if"
        value={condition}
        placeholder="data.changed_rate < 0.01"
        hint="By default, no result may differ."
      />
      <div class="fields">
        <Field name="min_jobs" label="Jobs that must succeed in both" value={min_jobs} placeholder="1" />
        <Field name="group" label="Group of the old results" value={group} placeholder="detected" />
      </div>
    </>
  );
  ask({
    title: "Comparison rules",
    confirm: "Compare",
    body,
    run: (values) => go(linkWith({ ...values, job: undefined })),
  });
}

/** The narrowest condition that accepts these differences and no more. */
function conditionFor(counts: Counts): string {
  const figures = ["changed", "newly_failing", "newly_fixed", "missing", "only_new_failing"] as const;
  return figures.map((figure) => `data.${figure} <= ${counts[figure]}`).join(" && ");
}

function askToPromote(
  replay: Status,
  { summary: { counts }, old_versions, blocked }: Comparison,
  options: Options,
): void {
  const mayAccept = blocked !== null && !options.condition && differing(counts) > 0;
  const run = async ({ retire = "", accept }: Values): Promise<void> => {
    const condition = accept ? conditionFor(counts) : options.condition;
    const promotion = await post("/replays/{name}/promote", {
      ...options,
      condition,
      retire: retire.split(",").map((version) => version.trim()),
    });
    done(`${promotion.topic} is now served by ${replay.operator}.`, promotion);
  };
  const body = (
    <>
      <p>
        {replay.operator} will get the live jobs of {replay.spec.source}. The comparison is checked again and recorded.
        You can undo this.
      </p>
      <Field
        name="retire"
        label="Versions that get no more jobs"
        required
        value={old_versions.filter((version) => version !== replay.spec.version).join(", ")}
      />
      {mayAccept && (
        <Checkbox name="accept" required>
          I accept that{" "}
          <strong>
            {count(differing(counts))} of {counted(counts.jobs, "job")}
          </strong>{" "}
          differ
          {counts.newly_failing > 0 && (
            <>
              , including <strong class="text-bad">{count(counts.newly_failing)} newly failing</strong>
            </>
          )}
        </Checkbox>
      )}
    </>
  );
  ask({ title: `Promote ${replay.operator}?`, confirm: "Promote", body, run });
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
  const served = `${promotion.topic} is served by version ${promotion.retires.join(", ")} again`;
  const run = async (): Promise<void> => done(`Undone: ${served}.`, await post("/replays/{name}/undo", { name }));
  return (
    <Command
      icon={Undo2}
      run={() =>
        ask({
          title: "Undo the promotion?",
          confirm: "Undo",
          body: <p>After this, {served}. A worker of that version must be running.</p>,
          run,
        })
      }
    >
      Undo promotion
    </Command>
  );
}

function Progress({ replay: { completion, jobs, job_count, waiting } }: { replay: Status }): JSX.Element {
  return (
    <>
      <div class="row nowrap progress">
        <Meter label="Progress of the replay" share={completion ?? 0} />
        <span>
          {completion === null
            ? "progress unknown"
            : `${percent(completion)}, ${count(jobs ?? 0)}${job_count ? ` of ${count(job_count)}` : ""} jobs delivered`}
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
              <span class="muted">{percent(counts[name] / Math.max(counts.jobs, 1))}</span>
            </dd>
          </div>
        ))}
      </dl>
    </>
  );
}

function Verdict({
  comparison: { blocked, summary },
  options,
}: {
  comparison: Comparison;
  options: Options;
}): JSX.Element {
  const { counts, noise } = summary;
  const noisy =
    noise.jobs_excused > 0 &&
    ` ${counted(noise.jobs_excused, "job")} differ only in fields that vary between runs of the old version: ${noise.paths
      .slice(0, 5)
      .map(({ path }) => path)
      .join(", ")}.`;
  if (blocked === null) {
    return (
      <Notice severity="good">
        <strong>Ready to promote.</strong>{" "}
        {options.condition ? (
          <>
            The comparison satisfies <code>{options.condition}</code>.
          </>
        ) : (
          `No result differs${options.rules ? " under the rules" : ""}.`
        )}
        {noisy}
      </Notice>
    );
  }
  const reason =
    options.condition || differing(counts) === 0
      ? `${sentence(blocked)}.`
      : `${count(differing(counts))} of ${counted(counts.jobs, "job")} differ. Review them below, then set rules for harmless differences or accept them when you promote.`;
  return (
    <Notice severity={counts.newly_failing > 0 ? "bad" : "warn"}>
      <strong>Needs review.</strong> {reason}
      {noisy}
    </Notice>
  );
}

export function Replay({ name }: { name: string }): JSX.Element {
  const status = useGet("/replays/{name}", { name }, ({ replay }) => (replay.ended_ms ? 5_000 : 1_000));
  const [replay, promotions] = [status.data?.replay, status.data?.promotions ?? []];
  const { rules, condition, group, min_jobs } = current().query;
  const [options, hasEnded] = [{ name, rules, condition, group, min_jobs }, Boolean(replay?.ended_ms)];
  // A baseline may still be running after the replay has ended, which a warning reports.
  const compared = useLoad(
    replay ? JSON.stringify([replay.id, hasEnded, options]) : null,
    (signal) => get("/replays/{name}/comparison", options, signal),
    ({ warnings }) => (hasEnded && !warnings.some((warning) => warning.includes("not done yet")) ? Infinity : 2_000),
  );
  const [comparison, can] = [compared.data, useCan()];
  const canChange = replay && can("admin", replay.spec.source);
  const latest = promotions.findLast((promotion) => promotion.operator_type === replay?.spec.operator_type);
  const promotion = latest?.replay === replay?.id ? latest : undefined;
  const labels: [string, string] = [
    comparison?.old_versions.map((version) => `${replay?.spec.operator_type ?? ""}@${version}`).join(", ") ||
      "original results",
    replay?.operator ?? "",
  ];
  const actions = replay && (
    <>
      <button onClick={() => askForRules(options)}>
        <SlidersHorizontal size={14} />
        Rules{rules && " (set)"}
      </button>
      {canChange && <Lifecycle replay={replay} />}
      {canChange && promotion && <Undo name={name} promotion={promotion} />}
      {canChange && !promotion && hasEnded && comparison && !replay.spec.baseline && (
        <Command
          icon={Rocket}
          tone={comparison.blocked === null ? "primary" : undefined}
          run={() => askToPromote(replay, comparison, options)}
        >
          Promote
        </Command>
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
                    {replay.spec.sample > 0 ? `${replay.spec.sample / 1e4}% of` : "Jobs of"}{" "}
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
                      {promotion ? (
                        <Notice severity="good">
                          <strong>Promoted</strong> <Ago ms={promotion.time_ms} />. {replay.operator} gets the live jobs
                          instead of version {promotion.retires.join(", ")}.
                        </Notice>
                      ) : (
                        hasEnded && <Verdict comparison={comparison} options={options} />
                      )}
                    </>
                  )}
                </Loaded>
              </div>
            </Card>
            {comparison && (
              <>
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
