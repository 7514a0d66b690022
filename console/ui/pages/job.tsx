import { Ban, GitFork, RotateCcw } from "lucide-preact";
import type { JSX } from "preact";
import { ApiError, get, parsePosition, post, type Output, type Position, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card, Facts, Page } from "../components/layout";
import { JobError, Loaded, Notice } from "../components/states";
import { Badge, inTopic, PositionLink, producerOf, sweepFilter } from "../components/values";
import { counted, duration, relative, timestamp } from "../format";
import { keyOf } from "../payload/bytes";
import { Payload } from "../payload/viewer";
import { useGet, useLoad } from "../polling";
import { go, link } from "../router";
import { useCan } from "../session";
import { causeLink, Headers } from "./event";
import { Attempts, stateOf } from "./job-attempts";
import { finalState, Timeline } from "./job-pipeline";
import { RecordedSteps } from "./job-steps";
import { AnswerForm } from "./questions";

const PATH = "/queues/{topic}/jobs/{partition}/{offset}";
const RERUN_STEPS: [Schemas["RerunSteps"], string][] = [
  ["safe", "The replay-safe ones, whose data may have changed"],
  ["none", "None; resume from the checkpoint"],
  ["all", "All, which repeats their side effects"],
];

/** Links to the job that a header names as TOPIC/PARTITION/OFFSET/ID. */
function jobLink(header = ""): JSX.Element | undefined {
  const position = /^[\w.-]+\/\d+\/\d+/.exec(header)?.[0];
  return position ? <PositionLink position={position} /> : undefined;
}

function Summary({ job }: { job: Schemas["Job"] }): JSX.Element {
  const { status, input, result, retried_as, retry_of, run_us, joined, ended, pipeline, handover } = job;
  const time = (ms?: string): string | false =>
    ms !== undefined && ms !== "0" && `${timestamp(ms).slice(0, 19)} (${relative(ms)})`;
  const sweep = input?.headers["arqonbus-sweep"];
  const reasons = status?.groups.flatMap((group) => group.reasons) ?? [];
  return (
    <>
      {result?.error && <JobError error={result.error} severity={result.outcome === "cancelled" ? "info" : "bad"} />}
      {!result && pipeline?.last_step?.error && (
        <JobError error={pipeline.last_step.error} severity={pipeline.state === "cancelled" ? "info" : "bad"} />
      )}
      {pipeline?.reason && (
        <Notice severity="warn">{`The outcome of its pipeline is unknown: ${pipeline.reason}`}</Notice>
      )}
      {!ended && !pipeline && reasons.length > 0 && <JobError error={reasons.join("\n\n")} severity="warn" />}
      {!ended && status?.wait && <Notice severity="info">{`Waiting: ${status.wait.message}`}</Notice>}
      {job.step_of && (
        <Notice severity="info">
          It is part of the pipeline <PositionLink position={job.step_of.position} />{" "}
          <Badge state={job.step_of.state} />
        </Notice>
      )}
      {job.dropped && <Notice severity="info">Its dead letter was dropped, so it cannot be retried.</Notice>}
      {retried_as && (
        <Notice severity="info">
          It was retried as <PositionLink position={retried_as} />.
        </Notice>
      )}
      <Card>
        <Facts
          facts={{
            Id: status?.job_id,
            Key: input && keyOf(input),
            Submitted: time(input?.time_ms),
            [joined ? "Join times out" : "Due"]: time(status?.due_ms),
            Expires: time(status?.expires_ms),
            Took: run_us && duration(Number(run_us) / 1_000),
            "Retry of": retry_of && <PositionLink position={retry_of} />,
            "Answered by": job.answered_by,
            "Ended by": !job.answered_by && result?.cause && producerOf(result.cause),
            Priority: status?.priority || undefined,
            Needs: status?.needs.join(", "),
            Schema: input?.schema,
            "Derived from": input?.cause && causeLink(input.cause),
            Parent: !input?.cause && jobLink(input?.headers["arqonbus-parent"]),
            "Handed over to": handover && jobLink(handover.headers["arqonbus-handover"]),
            "Last job": pipeline?.last_step && <PositionLink position={pipeline.last_step.position} />,
            Sweep: sweep && (
              <a href={link(`jobs/${parsePosition(input.position).topic}`, { where: sweepFilter(sweep) })}>{sweep}</a>
            ),
          }}
        />
      </Card>
      {joined && (
        <Card title={`Joins ${counted(joined.count, "job")}`}>
          <div class="row">
            {joined.jobs.map((position) => (
              <PositionLink position={position} />
            ))}
            {joined.count > joined.jobs.length && "…"}
          </div>
        </Card>
      )}
    </>
  );
}

function pollMs({ ended, pipeline, warnings }: Output<typeof PATH>): number {
  if (!ended || warnings.length > 0) return 1_000;
  // A later step may be retried from elsewhere.
  return pipeline && pipeline.state !== "succeeded" ? 10_000 : Infinity;
}

function Commands({
  at,
  job: { position, state, ended, retried_as, pipeline, step_of, dropped },
  hasSteps,
}: {
  at: Position;
  job: Schemas["Job"];
  hasSteps: boolean;
}): JSX.Element {
  const can = useCan();
  const noun = pipeline ? "pipeline" : "job";
  // A failed join runs again only with its whole pipeline, so retrying one member would not finish that.
  const isResumed = step_of?.pipeline?.state === "failed" && can("publish", parsePosition(step_of.position).topic);
  const first = isResumed ? step_of.position : pipeline && position;
  const resubmit = async (refire: boolean, rerun_steps?: Schemas["RerunSteps"]): Promise<void> => {
    if (first) {
      const steps = await post(`${PATH}/pipeline/retry`, { ...parsePosition(first), refire, rerun_steps });
      done(`Retried ${counted(steps.changed, "job")}.`, steps);
      go(link(`jobs/${first}`));
      return;
    }
    const response = await post(`${PATH}/retry`, { ...at, refire, rerun_steps });
    done(`${response.duplicate ? "Already retried" : "Retried"} as ${response.position}.`, response);
    go(link(`jobs/${response.position}`));
  };
  const retry = (rerun_steps?: Schemas["RerunSteps"]): Promise<void> =>
    resubmit(false, rerun_steps).catch((error: unknown) => {
      if (!(error instanceof ApiError && error.message.startsWith("refire:"))) throw error;
      const body = <p>This {noun} may have fired. A retry drives the hardware again.</p>;
      ask({
        title: `Fire ${position} again?`,
        confirm: "Fire again",
        tone: "danger",
        body,
        run: () => resubmit(true, rerun_steps),
      });
    });
  const askToRetry = (): void =>
    ask({
      title: `Retry ${position}?`,
      confirm: "Retry",
      body: <Field name="rerun_steps" label="Finished steps that run again" value="safe" options={RERUN_STEPS} />,
      run: ({ rerun_steps }) => retry(rerun_steps as Schemas["RerunSteps"]),
    });
  const cancel = async ({ reason }: Values): Promise<void> =>
    done(
      `Cancelled the ${noun}.`,
      await post(pipeline ? `${PATH}/pipeline/cancel` : `${PATH}/cancel`, { ...at, reason }),
    );
  const askToCancel = (): void =>
    ask({
      title: `Cancel ${pipeline ? "all unfinished jobs of " : ""}${position}?`,
      confirm: `Cancel ${noun}`,
      tone: "danger",
      body: <Field name="reason" label="Reason" placeholder="optional; stored in the job's result" />,
      run: cancel,
    });
  const canRetry = !pipeline && !retried_as && (state === "failed" || (state === "dead" && can("admin", at.topic)));
  return (
    <>
      {!ended && (
        <Command icon={Ban} run={askToCancel}>
          Cancel {noun}
        </Command>
      )}
      {(canRetry || pipeline?.state === "failed") && !dropped && (
        <Command icon={RotateCcw} tone="primary" run={hasSteps ? askToRetry : retry}>
          {first ? "Retry failed jobs" : "Retry"}
        </Command>
      )}
    </>
  );
}

export function Job({ position }: { position: string }): JSX.Element {
  const at = parsePosition(position);
  const loading = useGet(PATH, at, pollMs);
  const [job, can] = [loading.data, useCan()];
  const isQuestion = (job?.answer_schema ?? null) !== null;
  const hasEnded = Boolean(job?.ended) || Boolean(job?.handover);
  const steps = useLoad(
    job && !isQuestion ? `${position} ${hasEnded}` : null,
    (signal) => get(`${PATH}/steps`, at, signal),
    hasEnded ? Infinity : 1_000,
  );
  const hasSteps = Boolean(steps.data?.calls.length) || Boolean(steps.data?.checkpoint);
  return (
    <Page
      title={`Job ${job?.status?.job_id || inTopic(position)}`}
      trail={[
        ["Jobs", "jobs"],
        [at.topic, `jobs/${at.topic}`],
      ]}
      badge={job && <Badge state={job.pipeline ? finalState(job.pipeline) : stateOf(job)} />}
      about={<span class="mono">{job?.position ?? position}</span>}
      actions={
        job && (
          <>
            <a class="button" href={link(`lineage/${job.position}`)}>
              <GitFork size={14} />
              Lineage
            </a>
            {can("publish", at.topic) && <Commands at={at} job={job} hasSteps={hasSteps} />}
          </>
        )
      }
    >
      <Loaded from={loading}>
        {(job) => (
          <>
            <Summary job={job} />
            {job.pipeline && <Timeline at={at} />}
            {steps.error?.status !== 403 && (steps.data ?? steps.error) && (
              <Loaded from={steps}>{(steps) => <RecordedSteps steps={steps} />}</Loaded>
            )}
            {!isQuestion && <Attempts at={at} job={job} />}
            <div class="columns">
              <Card title={isQuestion ? "Question" : "Input"}>
                {job.input ? (
                  <div class="stack">
                    <Payload event={job.input} />
                    <Headers event={job.input} />
                  </div>
                ) : (
                  <p class="muted">It is no longer retained, or your token cannot read it.</p>
                )}
              </Card>
              <Card
                title={isQuestion ? "Answer" : job.pipeline ? "Result of the last job" : "Result"}
                aside={job.result && <PositionLink position={job.result.position} />}
              >
                <div class="stack">
                  {isQuestion && <AnswerForm at={at} job={job} />}
                  {job.result ? (
                    <>
                      <Payload event={job.result} />
                      <Headers event={job.result} />
                    </>
                  ) : job.ended ? (
                    <p class="muted">There is no result that your token can read.</p>
                  ) : (
                    !isQuestion && <p class="muted">The job has not ended.</p>
                  )}
                </div>
              </Card>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
