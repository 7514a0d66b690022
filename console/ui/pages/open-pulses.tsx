/** Pulses without evidence that the hardware is off. */
import { Check } from "lucide-preact";
import type { JSX } from "preact";
import { post, type Schemas } from "../api";
import { ask, Command, done, toast } from "../components/commands";
import { Field, type Values } from "../components/form";
import { Notice } from "../components/states";
import { counted, timestamp } from "../format";
import { useCan } from "../session";

export function describePulse(topic: string, { holder, reason, time_ms, merged }: Schemas["OpenPulse"]): string {
  const job = holder ? `${topic}/0/${holder.offset} on ${holder.worker}` : topic;
  const later = merged === "0" ? "" : ` and ${counted(merged, "later pulse")}`;
  return `${job}${later}${time_ms === "0" ? "" : `, open since ${timestamp(time_ms)}`}: ${reason}`;
}

/** Closes only the pulses in `rig`, not those that open while the dialog is shown. */
function acknowledge(topic: string, rig: Schemas["RigState"]): void {
  const run = async ({ reason = "" }: Values): Promise<void> => {
    const after = await post("/queues/{topic}/acknowledge", { topic, through: rig.last_open_id, reason });
    if (after.open.length > 0) toast("bad", `Another pulse of ${topic} is open now. Check the hardware again.`);
    else done(`Acknowledged ${counted(rig.open.length, "pulse")} of ${topic}.`, after);
  };
  const body = (
    <>
      <p>Check the device first: this does not switch it off. Waiting jobs may fire at once.</p>
      <Field name="reason" label="Reason" hint="How you know that it is off, for the audit log." required />
    </>
  );
  ask({ title: `Is the hardware of ${topic} off?`, confirm: "It is off", tone: "danger", body, run });
}

export function OpenPulses({ topic, rig }: { topic: string; rig?: Schemas["RigState"] }): JSX.Element | null {
  const can = useCan();
  if (!rig?.open.length) return null;
  return (
    <Notice severity="bad">
      <strong>
        The hardware of {topic} may be on: {counted(rig.open.length, "open pulse")}
      </strong>
      <ul>
        {rig.open.map((pulse) => (
          <li key={pulse.id}>{describePulse(topic, pulse)}</li>
        ))}
        {rig.silence_error && <li>No job starts, because the silence hook failed on {rig.silence_error}</li>}
      </ul>
      {can("admin", topic) && (
        <Command icon={Check} run={() => acknowledge(topic, rig)}>
          Acknowledge…
        </Command>
      )}
    </Notice>
  );
}
