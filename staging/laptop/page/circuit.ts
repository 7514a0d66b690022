/** Follows one sound through the circuit in staging/bus/circuits/sound.yaml. Other pages may use it at the same time. */
import type { BusEvent, Client, StreamItem, Subscription } from "arqonbus";

/** The page cannot detect such a refusal: its token may not read the quarantine, which all topics share. */
const WAITING_FOR_JOB =
  "Waiting for the circuit. If this lasts, a policy or schema may have refused the job: " +
  "see the topics overseer.quarantine and overseer.verdicts in the console, then reload this page.";

/** See operators/bowlnet/result.schema.json. */
export interface Features {
  simulated: boolean;
  flags?: string[];
  bowls: { name: string; energy: number; centroid_hz: number | null; decay_seconds: number | null }[];
}

export interface Observer {
  progress(text: string): void;
  streamed(item: StreamItem): void;
  captured(wav: Blob): void;
}

/** Rejects with the reason if a step of the circuit or a job fails. */
export async function play(client: Client, wav: Blob, observer: Observer): Promise<Features> {
  const id = crypto.randomUUID();
  const over = new AbortController();
  const { signal } = over;
  try {
    observer.progress("Uploading…");
    const artifact = await client.putArtifact("nvm.jobs", wav);
    // Subscribing before publishing ensures that no event is missed.
    const follow = (topic: string) => client.subscribe({ topic, from: "latest", signal });
    const [nvmJobs, bowlnetJobs, failures] = ["nvm.jobs", "bowlnet.jobs", "sound.failed"].map(follow);
    await Promise.all([nvmJobs.started, bowlnetJobs.started, failures.started]);
    const streams = await client.readStreams({ topic: "nvm.streams", from: "latest", signal });
    await client.publish("input.audio", { id, wav: artifact });

    observer.progress(WAITING_FOR_JOB);
    const failed = eventOf(id, failures).then((event) => {
      throw new Error(`The circuit refused the sound: ${event.headers["arqonbus-failed-reason"]}`);
    });
    const nvmJob = await Promise.race([eventOf(id, nvmJobs), failed]);
    observer.progress("Waiting for the rig. If it is stopped or out of budget, the console says so.");
    const streamed = showStream(streams, nvmJob, observer);
    const captured = client.result(nvmJob, { signal });
    await Promise.race([captured, streamed]);
    const result = (await captured).json<{ capture: string | null; capture_error?: string; stream?: string }>();
    // Only a stream that the result names is sure to end.
    if (result.stream) await streamed;
    if (!result.capture) throw new Error(`The rig could not store its capture: ${result.capture_error ?? ""}`);
    observer.captured(await client.getArtifact(result.capture));

    observer.progress(WAITING_FOR_JOB);
    const bowlnetJob = await Promise.race([eventOf(id, bowlnetJobs), failed]);
    observer.progress("Waiting for the bowls…");
    return (await client.result(bowlnetJob)).json<Features>();
  } finally {
    over.abort();
  }
}

/** Searches the text, because the events of other clients need not be JSON. */
async function eventOf(id: string, events: Subscription): Promise<BusEvent> {
  for await (const event of events) if (event.text().includes(id)) return event;
  throw new Error("The connection is closed.");
}

async function showStream(items: AsyncIterable<StreamItem>, job: BusEvent, observer: Observer): Promise<void> {
  for await (const item of items) {
    if (!item.stream.startsWith(`job-${job.offset}-`)) continue;
    if (item.kind === "start") observer.progress("Playing and capturing…");
    observer.streamed(item);
    if (item.kind === "end") {
      observer.progress("Analyzing the capture…");
      return;
    }
  }
}
