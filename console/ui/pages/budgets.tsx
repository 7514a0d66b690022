/** The budgets of exclusive queues, which drive hardware. */
import { Pencil } from "lucide-preact";
import type { JSX } from "preact";
import { ApiError, get, post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Checkbox, Field, type Values } from "../components/form";
import { Card } from "../components/layout";
import { Loaded } from "../components/states";
import { Table } from "../components/table";
import { Badge, PositionLink, topicLink, Usage } from "../components/values";
import { count, decimal } from "../format";
import { useGet, useLoad } from "../polling";
import { useCan } from "../session";
import { OpenPulses } from "./open-pulses";

type Row = Schemas["RigState"] & { topic: string };

/** The API's name of each limit, its label, and how many of the API's units make one of the user's. */
const LIMITS = [
  ["runs", "Runs", 1],
  ["microjoules", "Joules", 1e6],
  ["microseconds", "Seconds", 1e6],
] as const;

function hardware({ topic, holder, open }: Row): JSX.Element {
  if (!holder) return open.length > 0 ? <Badge state="unconfirmed" /> : <span class="muted">idle</span>;
  if (holder.claim !== "0") return <Badge state="silencing" />;
  return (
    <>
      <Badge state={holder.firing ? "firing" : open.length > 0 ? "unconfirmed" : "running"} />{" "}
      <PositionLink position={`${topic}/0/${holder.offset}`} />
    </>
  );
}

function edit({ topic, budget }: Row): void {
  const shown = ([name, , scale]: (typeof LIMITS)[number]): string =>
    budget?.[name] === undefined ? "" : String(Number(budget[name]) / scale);
  const run = async (values: Values): Promise<void> => {
    const changed = LIMITS.filter((limit) => values[limit[0]]?.trim() !== shown(limit)).map(
      ([name, label, scale]): [string, string] => {
        const text = values[name]?.trim() ?? "";
        if (!(Number(text) >= 0))
          throw new ApiError(400, "VALIDATION_ERROR", `${label}: expected a number from 0, or nothing for no limit`);
        return [name, text === "" ? "none" : scale === 1 ? text : String(Math.round(Number(text) * scale))];
      },
    );
    done(
      `Changed the budget of ${topic}.`,
      await post("/queues/{topic}/budget", { topic, ...Object.fromEntries(changed), reset: Boolean(values.reset) }),
    );
  };
  const body = (
    <>
      <div class="fields">
        {LIMITS.map((limit) => (
          <Field name={limit[0]} label={limit[1]} value={shown(limit)} placeholder="no limit" />
        ))}
      </div>
      <Checkbox name="reset">Forget what has been spent</Checkbox>
    </>
  );
  ask({ title: `Budget of ${topic}`, confirm: "Save", body, run });
}

export function Budgets(): JSX.Element | null {
  const topics =
    useGet("/topics", {}, 30_000)
      .data?.topics.filter((row) => row.exclusive)
      .map((row) => row.topic) ?? [];
  const load = async (signal: AbortSignal) => ({
    warnings: [],
    rows: await Promise.all(
      topics.map(async (topic): Promise<Row> => ({
        topic,
        ...(await get("/queues/{topic}/budget", { topic }, signal)),
      })),
    ),
  });
  const [budgets, can] = [useLoad(topics.join(), load, 3_000), useCan()];
  if (topics.length === 0) return null;
  return (
    <Card title="Hardware budgets" flush>
      {budgets.data?.rows.map((row) => (
        <OpenPulses key={row.topic} topic={row.topic} rig={row} />
      ))}
      <Loaded from={budgets}>
        {({ rows }) => (
          <Table
            label="Budgets"
            rows={rows}
            rowKey={(row) => row.topic}
            columns={[
              { title: "Queue", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
              { title: "Hardware", kind: "fill", cell: hardware },
              ...LIMITS.map(([name, title, scale]) => ({
                title,
                cell: ({ spent, budget }: Row) => (
                  <Usage
                    label={title}
                    used={spent?.[name] ?? "0"}
                    limit={budget?.[name]}
                    show={(amount) => (scale === 1 ? count(amount) : decimal(Number(amount) / scale))}
                  />
                ),
              })),
              {
                title: "Actions",
                kind: "actions",
                cell: (row) =>
                  can("admin", row.topic) && (
                    <Command icon={Pencil} run={() => edit(row)}>
                      Edit
                    </Command>
                  ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
