import { ShieldCheck } from "lucide-preact";
import type { JSX } from "preact";
import { get, type Schemas } from "../api";
import { Card, Page, Tabs } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { PagesFooter, Table } from "../components/table";
import { Ago, Badge, Count, topicLink } from "../components/values";
import { size } from "../format";
import { fromBase64, hex } from "../payload/bytes";
import { useGet, usePages } from "../polling";
import { current, link, linkWith } from "../router";

interface Verdict {
  verdict: string;
  topic: string;
  policy: string;
  events: number;
  reasons: string;
  shadow: boolean;
}

const VERDICTS: [string, string][] = [
  ["", "All"],
  ["BLOCK", "Blocked"],
  ["QUARANTINE", "Quarantined"],
  ["ALLOW_WITH_REDACTION", "Redacted"],
  ["ALLOW", "Allowed"],
];
/** Enough for any verdict with its reasons. */
const VERDICT_SIZE_MAX = 4_096;

/** An administrator can publish anything to the topic, so nothing about an event is assumed. */
function verdictOf({ payload = "" }: Schemas["EventSummary"]): Verdict {
  try {
    const { verdict, topic, policy, events, reasons, shadow } = JSON.parse(payload) as Record<string, unknown>;
    return {
      verdict: String(verdict),
      topic: String(topic),
      policy: String(policy),
      events: Math.trunc(Number(events)) || 0,
      reasons: Array.isArray(reasons) ? reasons.join("; ") : "",
      shadow: shadow === true,
    };
  } catch {
    return { verdict: "unknown", topic: "", policy: "", events: 0, reasons: payload, shadow: false };
  }
}

function Verdicts(): JSX.Element {
  const selected = current().query.verdict ?? "";
  const pages = usePages(
    selected,
    async (cursor, signal) => {
      const input = {
        topic: "overseer.verdicts",
        contains: selected && `"verdict":"${selected}"`,
        payload_size: VERDICT_SIZE_MAX,
        cursor,
      };
      const page = await get("/topics/{topic}/events", input, signal);
      return {
        ...page,
        rows: page.events.map((event) => ({ event, ...verdictOf(event) })),
        scanned: Number(page.scanned),
        remaining: Number(page.remaining),
      };
    },
    3_000,
  );
  return (
    <Card
      title="Verdicts"
      aside={
        <Tabs
          kind="segments"
          label="Verdict"
          selected={selected}
          tabs={VERDICTS}
          href={(verdict) => linkWith({ verdict })}
        />
      }
      flush
    >
      <Loaded from={pages}>
        {({ rows, cursor }) => (
          <Table
            label="Verdicts"
            rows={rows}
            limit={Infinity}
            rowKey={({ event }) => event.position}
            empty={!cursor && <Empty icon={ShieldCheck} title="No such verdicts" />}
            columns={[
              {
                title: "Verdict",
                cell: (row) => (
                  <>
                    <Badge state={row.verdict} /> {row.shadow && <Badge state="shadow" />}
                  </>
                ),
              },
              { title: "Policy", cell: (row) => row.policy },
              { title: "Topic", cell: ({ topic }) => topic && <a href={topicLink(topic)}>{topic}</a> },
              { title: "Reasons", kind: "fill", cell: (row) => <span title={row.reasons}>{row.reasons}</span> },
              { title: "Events", kind: "number", cell: (row) => <Count of={row.events} /> },
              {
                title: "Time",
                cell: ({ event }) => (
                  <a href={link(`topics/${event.position}`)}>
                    <Ago ms={event.time_ms} />
                  </a>
                ),
              },
            ]}
          />
        )}
      </Loaded>
      <PagesFooter pages={pages} />
    </Card>
  );
}

export function Policies(): JSX.Element {
  const listed = useGet("/policies", {}, 5_000);
  const hasVerdicts = useGet("/topics/{topic}", { topic: "overseer.verdicts" }, 60_000).data !== undefined;
  return (
    <Page title="Policies" about="A policy checks each event before it is stored.">
      <Card flush>
        <Loaded from={listed}>
          {({ policies, bindings }) => (
            <Table
              label="Policies"
              rows={policies}
              rowKey={(policy) => policy.name}
              empty={
                <Empty icon={ShieldCheck} title="No policies">
                  <code>arqon overseer add --help</code> shows how to add one.
                </Empty>
              }
              columns={[
                { title: "Policy", cell: (policy) => <strong>{policy.name}</strong> },
                {
                  title: "Topics",
                  kind: "fill",
                  cell: ({ name }) => {
                    const own = bindings.filter((binding) =>
                      [binding.policy, ...binding.later_policies].includes(name),
                    );
                    return own.length > 0 ? (
                      <span class="row">
                        {own.map(({ pattern, shadow, mode }) => (
                          <span>
                            <code>{pattern}</code> <Badge state={shadow ? "shadow" : "enforced"} />{" "}
                            {mode !== "BINDING_MODE_ADD" && pattern !== "*" && <Badge state="override" />}
                          </span>
                        ))}
                      </span>
                    ) : (
                      <span class="muted">not bound</span>
                    );
                  },
                },
                {
                  title: "SHA-256",
                  cell: (policy) => (
                    <span class="mono muted">{hex(fromBase64(policy.hash).subarray(0, 6)).replaceAll(" ", "")}</span>
                  ),
                },
                { title: "Size", kind: "number", cell: (policy) => size(policy.module_size) },
                { title: "Added", cell: (policy) => <Ago ms={policy.time_ms} /> },
              ]}
            />
          )}
        </Loaded>
      </Card>
      {hasVerdicts && <Verdicts />}
    </Page>
  );
}
