import { hex } from "./batch.js";
import { JobState, PipelineState } from "./codes.js";
import { badData, BusError } from "./error.js";
import { ResultReader, type Job, type Source } from "./result-reader.js";
import type { BusEvent } from "./event.js";
import { CLOCK_SKEW_MS_MAX } from "./limits.js";
import type { Link } from "./link.js";
import { abortable, sleep } from "./retry.js";
import type { TopicDescription } from "./wire.js";

/** Initial interval for polling the status of a job, which may finish without a result. Doubles after each poll. */
const STATUS_POLL_MS = 1_000;
const STATUS_POLL_MS_MAX = 60_000;
const HANDOVER_SCHEMA = "arqonbus.handover.v1";

/** Where an event is stored. */
export interface Receipt {
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;
  /** Append time by the broker's clock, in ms since the Unix epoch. Missing if the first response was lost. */
  readonly timeMs?: number;
}

/** @internal */
export function referenceOf({ topic, partition, offset }: Receipt): string {
  return `${topic}/${partition}/${offset}`;
}

/** Returns a job's result, and throws unless the job has succeeded. @internal */
export function successOf(job: string, result: BusEvent | undefined): BusEvent {
  if (!result) throw new BusError("NO_RESULT", `the job ${job} has ended without a result`);
  const failure = result.jobError();
  if (failure !== undefined) throw new BusError("JOB_FAILED", failure, { result });
  return result;
}

/** Returns whether a job has ended, and its original offset, which differs for a duplicate job id. */
type GetStatus = () => Promise<{ offset: number; hasEnded: boolean }>;

/** Waits for the results of jobs. @internal */
export class Results {
  private readonly resultReaders = new Map<string, ResultReader>();

  constructor(
    private readonly link: Link,
    private readonly describe: (topic: string, signal?: AbortSignal) => Promise<TopicDescription>,
  ) {}

  /** Waits until a job has ended. Returns its result, or `undefined` if it has none. */
  async of(receipt: Receipt, signal: AbortSignal | undefined): Promise<BusEvent | undefined> {
    const { topic, partition } = receipt;
    const description = await this.describe(topic, signal);
    const job = { ...identityOf(description, partition), offset: receipt.offset, pipeline: undefined };
    const getStatus: GetStatus = async () => {
      const { value } = await this.link.request({ $case: "describeJob", value: job }, "jobDescription", signal);
      return { offset: value.offset, hasEnded: value.state === JobState.DONE || value.state === JobState.GONE };
    };
    const known = receipt.timeMs === undefined ? await getStatus() : { offset: receipt.offset, hasEnded: false };
    if (!description.resultsTopic) {
      await untilEnded(getStatus, known.hasEnded, signal);
      return undefined;
    }
    const source = identityOf(await this.describe(description.resultsTopic, signal), partition);
    const at = { $case: "timeMs" as const, value: Math.max(0, (receipt.timeMs ?? 0) - CLOCK_SKEW_MS_MAX) };
    const listed = await this.link.request({ $case: "listOffsets", value: { ...source, at } }, "offsetsListed", signal);
    const start = listed.value.offset;
    const topicIds = [hex(description.topicId), ...(description.identified ? [] : [""])];
    const wanted = { topic, topicIds, offset: known.offset };
    return await this.wait(this.resultReader(source), wanted, start, getStatus, known.hasEnded, signal);
  }

  /** Like `of`, for the last step that the job hands over to. */
  async finalOf(step: Receipt, signal: AbortSignal | undefined): Promise<BusEvent | undefined> {
    for (;;) {
      const result = await this.of(step, signal);
      if (result?.schema !== HANDOVER_SCHEMA || result.jobError() !== undefined) return result;
      step = await this.laterStep(step, signal);
    }
  }

  /** The furthest step that the broker finds after one that has handed over. */
  private async laterStep({ topic, partition, offset }: Receipt, signal: AbortSignal | undefined): Promise<Receipt> {
    const job = { ...identityOf(await this.describe(topic, signal), partition), offset, pipeline: {} };
    const handover = `the job ${topic}/${partition}/${offset} has handed over`;
    for (;;) {
      const { value } = await this.link.request({ $case: "describeJob", value: job }, "jobDescription", signal);
      const pipeline = value.pipelines?.pipelines.at(0);
      if (!pipeline) throw badData("the response has no pipeline");
      if (pipeline.state === PipelineState.UNKNOWN && !pipeline.incomplete) {
        const code = pipeline.denied ? "AUTHORIZATION_DENIED" : "NO_RESULT";
        throw new BusError(code, `${handover}, and its final outcome is unknown: ${pipeline.reason}`);
      }
      const last = pipeline.steps.at(-1);
      if (last && (pipeline.steps.length > 1 || last.offset !== offset)) return last;
      await sleep(STATUS_POLL_MS, signal);
      signal?.throwIfAborted();
    }
  }

  private async wait(
    resultReader: ResultReader,
    job: Job,
    start: number,
    getStatus: GetStatus,
    hasEnded: boolean,
    signal: AbortSignal | undefined,
  ): Promise<BusEvent | undefined> {
    const over = new AbortController();
    try {
      const found = abortable(resultReader.wait(job, start, over.signal), signal);
      const ended = untilEnded(getStatus, hasEnded, over.signal);
      const result = await Promise.race([found, ended]);
      return result ?? (await resultReader.find(job, start, signal));
    } finally {
      over.abort();
    }
  }

  private resultReader(source: Source): ResultReader {
    const name = `${source.topic}/${source.partition}/${hex(source.topicId)}/${source.recoveries}`;
    const resultReader = this.resultReaders.get(name) ?? new ResultReader(this.link, source);
    this.resultReaders.set(name, resultReader);
    return resultReader;
  }
}

async function untilEnded(
  getStatus: GetStatus,
  hasEnded: boolean,
  signal: AbortSignal | undefined,
): Promise<undefined> {
  for (let pause = STATUS_POLL_MS; !hasEnded; pause = Math.min(2 * pause, STATUS_POLL_MS_MAX)) {
    await sleep(pause, signal);
    if (signal?.aborted) return;
    ({ hasEnded } = await getStatus());
  }
}

/** The identity of a partition, which distinguishes it from one of a re-created topic. */
function identityOf(description: TopicDescription, partition: number): Source {
  const { topic, topicId, partitions } = description;
  const recoveries = partitions.find((known) => known.partition === partition)?.recoveries ?? 0;
  return { topic, partition, topicId, recoveries };
}
