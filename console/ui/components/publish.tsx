/** The dialog that publishes an event or submits a job. */
import { Send } from "lucide-preact";
import type { JSX } from "preact";
import { post } from "../api";
import { go, link } from "../router";
import { useCan } from "../session";
import { ask, Command, done } from "./commands";
import { Checkbox, Field, type Values } from "./form";
import { isQueue } from "./values";

export function Publish({ topic, isCompacted }: { topic: string; isCompacted?: boolean }): JSX.Element | null {
  const isJob = isQueue(topic);
  const label = isJob ? "Submit job" : "Publish event";
  const run = async (
    { payload = "", key, schema, id, tombstone, headers = "" }: Values,
    form: HTMLFormElement,
  ): Promise<void> => {
    const body = form.querySelector<HTMLInputElement>("[type=file]")?.files?.[0] ?? payload;
    const input = { topic, key, schema, header: headers.split("\n").filter((line) => line.trim()) };
    const published = await (isJob
      ? post("/queues/{topic}/jobs", { ...input, id }, body)
      : post("/topics/{topic}/events", { ...input, tombstone: Boolean(tombstone) }, body));
    done(
      "duplicate" in published && published.duplicate
        ? `${published.position} already has this id.`
        : `Stored as ${published.position}.`,
      published,
    );
    if (isJob) go(link(`jobs/${published.position}`));
  };
  const body = (
    <>
      <Field name="payload" label="Payload" rows={7} placeholder='{"hello": "world"}' />
      <label class="field">
        Or a file of up to 1 MiB{isJob && ", or 64 MiB if the queue has large payloads"}
        <input type="file" />
      </label>
      <div class="fields">
        {isJob && <Field name="id" label="Job id" placeholder="optional" />}
        <Field name="key" label="Key" required={isCompacted} placeholder={isCompacted ? undefined : "optional"} />
        <Field name="schema" label="Schema" placeholder="optional" />
      </div>
      <Field name="headers" label="Headers" rows={2} placeholder="name=value, one on each line" />
      {isCompacted && <Checkbox name="tombstone">Tombstone: delete the key, without a payload</Checkbox>}
    </>
  );
  if (!useCan()("publish", topic)) return null;
  return (
    <Command icon={Send} tone="primary" run={() => ask({ title: `${label} to ${topic}`, confirm: label, body, run })}>
      {label}
    </Command>
  );
}
