import { hex } from "./batch.js";
import { JobState } from "./codes.js";
import { Desk, type Job, type Source } from "./desk.js";
import type { BusEvent } from "./event.js";
import { CLOCK_SLACK_MS } from "./limits.js";
import type { Link } from "./link.js";
import { abortable, sleep } from "./retry.js";
import type { TopicDescription } from "./wire.js";

/** A job that has no result yet is asked about after this time, then after twice as long, and so on: it may be done without one. */
const ASK_PAUSE_MS = 1_000;
const ASK_PAUSE_MS_MAX = 60_000;

/** Where an event stands. */
export interface Receipt {
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;
  /** When it was written by the clock of the bus, in ms since 1970; missing where the answer got lost that told it. */
  readonly timeMs?: number;
}

/** Whether a job has ended, and where it stands: another one may have its id. */
type Ask = () => Promise<{ offset: number; hasEnded: boolean }>;

/** Finds out how jobs end. @internal */
export class Results {
  private readonly desks = new Map<string, Desk>();

  constructor(
    private readonly link: Link,
    private readonly describe: (topic: string, signal?: AbortSignal) => Promise<TopicDescription>,
  ) {}

  /** Waits until a job has ended. Gives its result, or nothing when it has none. */
  async of(receipt: Receipt, signal: AbortSignal | undefined): Promise<BusEvent | undefined> {
    const { topic, partition } = receipt;
    const description = await this.describe(topic, signal);
    const job = { ...lifeOf(description, partition), offset: receipt.offset };
    const ask: Ask = async () => {
      const { value } = await this.link.ask({ $case: "describeJob", value: job }, "jobDescription", signal);
      return { offset: value.offset, hasEnded: value.state === JobState.DONE || value.state === JobState.GONE };
    };
    const known = receipt.timeMs === undefined ? await ask() : { offset: receipt.offset, hasEnded: false };
    if (!description.resultsTopic) {
      await untilEnded(ask, known.hasEnded, signal);
      return undefined;
    }
    const source = lifeOf(await this.describe(description.resultsTopic, signal), partition);
    const at = { $case: "timeMs" as const, value: Math.max(0, (receipt.timeMs ?? 0) - CLOCK_SLACK_MS) };
    const listed = await this.link.ask({ $case: "listOffsets", value: { ...source, at } }, "offsetsListed", signal);
    const start = listed.value.offset;
    const topicIds = [hex(description.topicId), ...(description.identified ? [] : [""])];
    const wanted = { topic, topicIds, offset: known.offset };
    return await this.wait(this.desk(source), wanted, start, ask, known.hasEnded, signal);
  }

  private async wait(
    desk: Desk,
    job: Job,
    start: number,
    ask: Ask,
    hasEnded: boolean,
    signal: AbortSignal | undefined,
  ): Promise<BusEvent | undefined> {
    const over = new AbortController();
    try {
      const found = abortable(desk.wait(job, start, over.signal), signal);
      const ended = untilEnded(ask, hasEnded, over.signal);
      const result = await Promise.race([found, ended]);
      return result ?? (await desk.find(job, start, signal));
    } finally {
      over.abort();
    }
  }

  private desk(source: Source): Desk {
    const name = `${source.topic}/${source.partition}/${hex(source.topicId)}/${source.recoveries}`;
    const desk = this.desks.get(name) ?? new Desk(this.link, source);
    this.desks.set(name, desk);
    return desk;
  }
}

async function untilEnded(ask: Ask, hasEnded: boolean, signal: AbortSignal | undefined): Promise<undefined> {
  for (let pause = ASK_PAUSE_MS; !hasEnded; pause = Math.min(2 * pause, ASK_PAUSE_MS_MAX)) {
    await sleep(pause, signal);
    if (signal?.aborted) return;
    ({ hasEnded } = await ask());
  }
}

/** The present life of a partition: another topic may get the name. */
function lifeOf(description: TopicDescription, partition: number): Source {
  const { topic, topicId, partitions } = description;
  const recoveries = partitions.find((known) => known.partition === partition)?.recoveries ?? 0;
  return { topic, partition, topicId, recoveries };
}
