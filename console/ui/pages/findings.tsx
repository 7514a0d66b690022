/** What the release gate has found, and the fields of a promotion that accept or override it. */
import type { JSX } from "preact";
import type { Schemas } from "../api";
import { Checkbox, Field } from "../components/form";
import { Notice } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge } from "../components/values";
import { counted, sentence } from "../format";
import { useCan } from "../session";

type Finding = Schemas["Finding"];
type Verdict = Schemas["StoredVerdict"];

const SEVERITIES = { passed: "good", refused: "bad", hotfix: "warn", overridden: "warn" } as const;
const SOURCES = { release: "a release", promotion: "a promotion", undo: "an undo" };

export function FindingTable({ label, findings }: { label: string; findings: Finding[] }): JSX.Element {
  return (
    <Table
      label={label}
      rows={findings}
      limit={10}
      rowKey={(row) => findings.indexOf(row)}
      columns={[
        { title: "Task", cell: ({ task }) => task },
        { title: "Finding", kind: "fill", cell: (row) => <span class="wrap">{row.message}</span> },
        {
          title: "Name",
          cell: ({ name }) =>
            name && (
              <code class="clip long" title={name}>
                {name}
              </code>
            ),
        },
        { title: "Result", cell: (row) => <Badge state={row.state === "open" ? row.decision : row.state} /> },
      ]}
    />
  );
}

/** The verdict that the cluster keeps for a version. */
export function StoredVerdict({ verdict }: { verdict: Verdict }): JSX.Element {
  const { outcome, source, reason, accepted, jobs, by, time_ms } = verdict;
  return (
    <Notice severity={SEVERITIES[outcome]}>
      <strong>Verdict: {outcome}</strong> in {SOURCES[source]} by {by}
      {jobs > 0 && `, on ${counted(jobs, "job")}`}, <Ago ms={time_ms} />. {reason && sentence(reason)}
      {accepted.length > 0 && (
        <div>
          Accepted: <code>{accepted.join(" ")}</code>
        </div>
      )}
    </Notice>
  );
}

/** The names that are ticked in the `AcceptFields` of a form. */
export function acceptedIn(form: HTMLFormElement): string[] | undefined {
  const names = [...form.querySelectorAll<HTMLInputElement>("[name=accept]:checked")].map(({ value }) => value);
  return names.length > 0 ? names : undefined;
}

/** Findings that share a name are accepted together. */
export function AcceptFields({ findings, required }: { findings: Finding[]; required?: boolean }): JSX.Element {
  const open = findings.filter(({ state }) => state === "open");
  const names = new Set(open.flatMap(({ name }) => name ?? []));
  const messages = (name: string | null): string[] => open.filter((it) => it.name === name).map((it) => it.message);
  return (
    <>
      {messages(null).map((message) => (
        <Notice severity="bad">{`This cannot be accepted: ${message}`}</Notice>
      ))}
      {names.size > 0 && (
        <fieldset class="stack">
          <legend>Accept these findings, for this version only</legend>
          {[...names].map((name) => (
            <Checkbox name="accept" value={name} required={required}>
              <code>{name}</code> {messages(name).join("; ")}
            </Checkbox>
          ))}
        </fieldset>
      )}
    </>
  );
}

/** Only a refusal by another promotion ends when a promotion passes. */
export function needsOverride(verdict?: Verdict | null): boolean {
  return verdict?.outcome === "refused" && verdict.source !== "promotion";
}

export function OverrideField({ name, verdict }: { name: string; verdict?: Verdict | null }): JSX.Element | null {
  const mayOverride = useCan()("admin", "operators");
  if (verdict?.outcome !== "refused") return null;
  return (
    <>
      <StoredVerdict verdict={verdict} />
      {mayOverride && (
        <Field
          name="override"
          label="Override the refusal of"
          required={needsOverride(verdict)}
          hint={`Type ${name} to give it live jobs although it was refused. This is audited.`}
        />
      )}
    </>
  );
}
