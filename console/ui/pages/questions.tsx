/** The open questions of a queue, and the form that answers one. */
import { MessageCircleQuestion } from "lucide-preact";
import type { JSX, TargetedSubmitEvent } from "preact";
import { useState } from "preact/hooks";
import { ApiError, asApiError, get, post, signals, type Position, type Schemas } from "../api";
import { Field, valuesOf } from "../components/form";
import { Card } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { PagesFooter, Table } from "../components/table";
import { Ago, inTopic, PositionLink } from "../components/values";
import { preview } from "../payload/bytes";
import { parse } from "../payload/json";
import { usePages } from "../polling";
import { useCan } from "../session";

/** The keywords of JSON Schema that choose a control. The broker checks the answer against all of them. */
interface Schema {
  $ref?: string;
  $defs?: Record<string, Schema | undefined>;
  anyOf?: Schema[];
  type?: string | string[];
  enum?: unknown[];
  properties?: Record<string, Schema>;
  required?: string[];
  title?: string;
  description?: string;
  default?: unknown;
}

interface Control {
  /** Absent if the control is the whole answer. */
  member?: string;
  label: string;
  schema: Schema;
  isRequired: boolean;
  isNullable: boolean;
}

function resolve(schema: Schema, root: Schema): Schema {
  return { ...root.$defs?.[schema.$ref?.replace("#/$defs/", "") ?? ""], ...schema };
}

function controlOf(declared: Schema, root: Schema, isRequired: boolean, member?: string): Control {
  const outer = resolve(declared, root);
  const types = outer.anyOf ?? [outer.type].flat().map((type) => ({ type }));
  const [only, ...others] = types.filter(({ type }) => type !== "null");
  const isSimple = only !== undefined && others.length === 0;
  const schema = isSimple ? { ...outer, ...resolve(only, root) } : outer;
  const label = member === undefined ? "Answer" : (declared.title ?? member);
  return { member, label, schema, isRequired, isNullable: isSimple && types.length > 1 };
}

function controlsOf(root: Schema): Control[] {
  const { type, properties = {}, required = [] } = resolve(root, root);
  const rank = (member: string): number => (required.includes(member) ? required.indexOf(member) : required.length);
  const members = Object.entries(type === "object" ? properties : {})
    .sort(([one], [other]) => rank(one) - rank(other))
    .map(([member, schema]) => controlOf(schema, root, required.includes(member), member));
  const isComplete = members.length > 0 && required.every((member) => member in properties);
  return isComplete ? members : [controlOf(root, root, true)];
}

/** The JSON and the label of each value of a select. */
function choicesOf({ type, enum: values }: Schema): [string, string][] | undefined {
  const label = (value: unknown): string =>
    typeof value === "boolean" ? (value ? "Yes" : "No") : typeof value === "string" ? value : JSON.stringify(value);
  return (values ?? (type === "boolean" ? [true, false] : undefined))?.map((it) => [JSON.stringify(it), label(it)]);
}

function isText({ type, enum: values }: Schema): boolean {
  return type === "string" && !values;
}

/** The JSON of what was entered, or `undefined` to omit the member. Numbers stay text, so none is rounded. */
function jsonOf({ label, schema, isRequired, isNullable }: Control, entered = ""): string | undefined {
  if (entered === "" && !isRequired) return undefined;
  if (entered === "" && isNullable) return "null";
  if (isText(schema)) return JSON.stringify(entered);
  if (parse(entered) !== undefined) return entered;
  throw new ApiError(400, "VALIDATION_ERROR", `“${label}” must be ${isNumber(schema) ? "a number" : "JSON"}`);
}

function isNumber({ type }: Schema): boolean {
  return type === "number" || type === "integer";
}

function ControlField({ name, control }: { name: string; control: Control }): JSX.Element {
  const { label, schema, isRequired, isNullable } = control;
  const choices = choicesOf(schema);
  const required = isRequired && !isNullable && !isText(schema);
  const isJson = !choices && !isText(schema) && !isNumber(schema);
  const fallback = (schema.default ?? "") === "" ? "optional" : `default: ${JSON.stringify(schema.default)}`;
  const empty = !isRequired ? fallback : isNullable ? "none" : undefined;
  return (
    <Field
      name={name}
      label={isJson ? `${label}, as JSON` : label}
      hint={schema.description}
      required={required}
      placeholder={empty}
      options={choices && [["", empty ?? "Choose…"], ...choices]}
      rows={isJson ? 4 : undefined}
    />
  );
}

/** It stays when the question ends, so that the second of two people who answer can read the refusal. */
export function AnswerForm({ at, job }: { at: Position; job: Schemas["Job"] }): JSX.Element {
  const [[isBusy, error], setState] = useState<[boolean, string?]>([false]);
  const mayAnswer = useCan()("answer", at.topic);
  const controls = controlsOf(job.answer_schema ?? {});
  const submit = async (event: TargetedSubmitEvent<HTMLFormElement>): Promise<void> => {
    event.preventDefault();
    if (isBusy) return;
    const values = valuesOf(event.currentTarget);
    setState([true]);
    try {
      const parts = controls.flatMap((control, index) => {
        const json = jsonOf(control, values[index]);
        return json && control.member !== undefined ? `${JSON.stringify(control.member)}:${json}` : (json ?? []);
      });
      const answer = controls[0]?.member === undefined ? parts.join() : `{${parts.join()}}`;
      await post("/queues/{topic}/jobs/{partition}/{offset}/answer", at, answer);
    } catch (thrown) {
      setState([false, asApiError(thrown).message]);
    }
    signals.dispatchEvent(new Event("changed"));
  };
  return (
    <form class="stack" onSubmit={(event) => void submit(event)}>
      {error && <Notice severity="bad">{error}</Notice>}
      {!job.ended && !mayAnswer && <p class="muted">Answering needs the permission answer:{at.topic}.</p>}
      {!job.ended && mayAnswer && (
        <>
          {controls.map((control, index) => (
            <ControlField key={control.member} name={String(index)} control={control} />
          ))}
          <div>
            <button class="command primary" aria-disabled={isBusy}>
              {isBusy && <span class="spinner" />}
              Send answer
            </button>
          </div>
        </>
      )}
    </form>
  );
}

export function OpenQuestions({ topic }: { topic: string }): JSX.Element {
  const pages = usePages(
    topic,
    async (cursor, signal) => {
      const page = await get("/queues/{topic}/questions", { topic, cursor }, signal);
      return { ...page, rows: page.questions };
    },
    2_000,
  );
  return (
    <Card flush>
      <Loaded from={pages}>
        {({ rows, cursor }) => (
          <Table
            label="Open questions"
            rows={rows}
            limit={Infinity}
            rowKey={(row) => row.position}
            empty={!cursor && <Empty icon={MessageCircleQuestion} title="No open questions" />}
            columns={[
              {
                title: "Question",
                cell: ({ position }) => <PositionLink position={position}>{inTopic(position)}</PositionLink>,
              },
              rows.some((row) => row.job_id) && {
                title: "Id",
                cell: (row) => <span class="clip short">{row.job_id}</span>,
              },
              { title: "Input", kind: "fill", cell: ({ input }) => <span class="mono">{preview(input)}</span> },
              { title: "Asked", cell: (row) => <Ago ms={row.time_ms} /> },
            ]}
          />
        )}
      </Loaded>
      <PagesFooter pages={pages} />
    </Card>
  );
}
