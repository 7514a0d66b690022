import { Ban, GitFork, RotateCcw } from "lucide-preact";
import type { JSX } from "preact";
import { ApiError, parsePosition, post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Card, Facts, Page } from "../components/layout";
import { JobError, Loaded, Notice } from "../components/states";
import { Badge, inTopic, PositionLink, producerOf, sweepFilter } from "../components/values";
import { counted, duration, relative, timestamp } from "../format";
import { keyOf } from "../payload/bytes";
import { Payload } from "../payload/viewer";
import { useGet } from "../polling";
import { go, link } from "../router";
import { useCan } from "../session";
import { causeLink, Headers } from "./event";
import { Attempts, stateOf } from "./job-attempts";

const PATH = "/queues/{topic}/jobs/{partition}/{offset}";

/** Links to the job that a header names as TOPIC/PARTITION/OFFSET/ID. */
function jobLink(header = ""): JSX.Element | undefined {
  const position = /^[\w.-]+\/\d+\/\d+/.exec(header)?.[0];
  return position ? <PositionLink position={position} /> : undefined;
}

function Summary({ job }: { job: Schemas["Job"] }): JSX.Element {
  const { status, input, result, retried_as, retry_of, run_us, joined, ended } = job;
  const time = (ms?: string): string | false =>
    ms !== undefined && ms !== "0" && `${timestamp(ms).slice(0, 19)} (${relative(ms)})`;
  const sweep = input?.headers["arqonbus-sweep"];
  const reasons = status?.groups.flatMap((group) => group.reasons) ?? [];
  return (
    <>
      {result?.error && <JobError error={result.error} severity={result.outcome === "cancelled" ? "info" : "bad"} />}
      {!ended && reasons.length > 0 && <JobError error={reasons.join("\n\n")} severity="warn" />}
      {!ended && status?.wait && <Notice severity="info">{`Waiting: ${status.wait.message}`}</Notice>}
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
            "Ended by": result?.cause && producerOf(result.cause),
            Priority: status?.priority || undefined,
            Needs: status?.needs.join(", "),
            Schema: input?.schema,
            "Derived from": input?.cause && causeLink(input.cause),
            Parent: !input?.cause && jobLink(input?.headers["arqonbus-parent"]),
            "Handed over to": result?.schema === "arqonbus.handover.v1" && jobLink(result.headers["arqonbus-handover"]),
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

export function Job({ position }: { position: string }): JSX.Element {
  const at = parsePosition(position);
  const loading = useGet(PATH, at, (job) => (job.ended && job.warnings.length === 0 ? Infinity : 1_000));
  const [job, can] = [loading.data, useCan()];
  const resubmit = async (refire: boolean): Promise<void> => {
    const response = await post(`${PATH}/retry`, { ...at, refire });
    done(`${response.duplicate ? "Already retried" : "Retried"} as ${response.position}.`, response);
    go(link(`jobs/${response.position}`));
  };
  const retry = (): Promise<void> =>
    resubmit(false).catch((error: unknown) => {
      if (!(error instanceof ApiError && error.message.startsWith("refire:"))) throw error;
      const body = <p>This job may have fired. A retry drives the hardware again.</p>;
      ask({ title: `Fire ${position} again?`, confirm: "Fire again", tone: "danger", body, run: () => resubmit(true) });
    });
  const cancel = async ({ reason }: Values): Promise<void> =>
    done("Cancelled the job.", await post(`${PATH}/cancel`, { ...at, reason }));
  const askToCancel = (): void =>
    ask({
      title: `Cancel ${position}?`,
      confirm: "Cancel job",
      tone: "danger",
      body: <Field name="reason" label="Reason" placeholder="optional; stored in the job's result" />,
      run: cancel,
    });
  const canRetry = !job?.retried_as && (job?.state === "failed" || (job?.state === "dead" && can("admin", at.topic)));
  return (
    <Page
      title={`Job ${job?.status?.job_id || inTopic(position)}`}
      trail={[
        ["Jobs", "jobs"],
        [at.topic, `jobs/${at.topic}`],
      ]}
      badge={job && <Badge state={stateOf(job)} />}
      about={<span class="mono">{job?.position ?? position}</span>}
      actions={
        job && (
          <>
            <a class="button" href={link(`lineage/${job.position}`)}>
              <GitFork size={14} />
              Lineage
            </a>
            {can("publish", at.topic) && !job.ended && (
              <Command icon={Ban} run={askToCancel}>
                Cancel job
              </Command>
            )}
            {can("publish", at.topic) && canRetry && (
              <Command icon={RotateCcw} tone="primary" run={retry}>
                Retry
              </Command>
            )}
          </>
        )
      }
    >
      <Loaded from={loading}>
        {(job) => (
          <>
            <Summary job={job} />
            <Attempts at={at} job={job} />
            <div class="columns">
              <Card title="Input">
                {job.input ? (
                  <div class="stack">
                    <Payload event={job.input} />
                    <Headers event={job.input} />
                  </div>
                ) : (
                  <p class="muted">It is no longer retained, or your token cannot read it.</p>
                )}
              </Card>
              <Card title="Result" aside={job.result && <PositionLink position={job.result.position} />}>
                {job.result ? (
                  <div class="stack">
                    <Payload event={job.result} />
                    <Headers event={job.result} />
                  </div>
                ) : (
                  <p class="muted">
                    {job.ended ? "There is no result that your token can read." : "The job has not ended."}
                  </p>
                )}
              </Card>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
