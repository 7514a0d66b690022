/** The causes and effects of an event, as a tree with a timeline. */
import { CornerDownRight } from "lucide-preact";
import type { JSX } from "preact";
import { parsePosition, type Schemas } from "../api";
import { Card, Page } from "../components/layout";
import { Loaded } from "../components/states";
import { Table } from "../components/table";
import { Badge, PositionLink, producerOf, toneOf, topicLink } from "../components/values";
import { duration } from "../format";
import { useGet } from "../polling";
import { current, linkWith } from "../router";
import { EventDetails } from "./event";

interface Step {
  event: Schemas["LineageNode"];
  depth: number;
  causeMs: number;
}

function steps(event: Schemas["LineageNode"], depth = 0, causeMs = Number(event.time_ms)): Step[] {
  return [
    { event, depth, causeMs },
    ...event.effects.flatMap((effect) => steps(effect, depth + 1, Number(event.time_ms))),
  ];
}

function Tree({ root, selected }: { root: Schemas["LineageNode"]; selected: string }): JSX.Element {
  const [rows, startMs] = [steps(root), Number(root.time_ms)];
  const lengthMs = Math.max(1, ...rows.map(({ event }) => Number(event.time_ms) - startMs));
  const share = (ms: number): string => `${Math.max((100 * ms) / lengthMs, 0)}%`;
  return (
    <Table
      label="Lineage"
      rows={rows}
      rowKey={({ event }) => event.position}
      limit={Infinity}
      columns={[
        {
          title: "Event",
          cell: ({ event, depth }) => (
            <span class="row nowrap" style={{ paddingLeft: `${Math.max(depth - 1, 0) * 18}px` }}>
              {depth > 0 && <CornerDownRight size={14} class="muted" />}
              <a
                class="mono step"
                href={linkWith({ event: event.position })}
                aria-current={event.position === selected ? "true" : undefined}
              >
                {event.position}
              </a>
              {event.outcome && <Badge state={event.outcome} />}
            </span>
          ),
        },
        {
          title: "Written by",
          cell: ({ event }) => (
            <span class="muted">
              {event.cause ? producerOf(event.cause) : event.parent ? "its parent job" : "a producer"}
            </span>
          ),
        },
        {
          title: "After its cause",
          kind: "number",
          cell: ({ event, depth, causeMs }) => depth > 0 && duration(Math.max(Number(event.time_ms) - causeMs, 0)),
        },
        {
          title: `Timeline (${duration(lengthMs)})`,
          kind: "fill",
          cell: ({ event, causeMs }) => (
            <div class={`timeline tone-${event.outcome ? toneOf(event.outcome) : "info"}`}>
              <span style={{ left: share(causeMs - startMs), width: share(Number(event.time_ms) - causeMs) }} />
            </div>
          ),
        },
      ]}
    />
  );
}

export function Lineage({ position }: { position: string }): JSX.Element {
  const [at, selected] = [parsePosition(position), current().query.event ?? position];
  const lineage = useGet("/topics/{topic}/events/{partition}/{offset}/lineage", at, 10_000);
  return (
    <Page
      title="Lineage"
      trail={[[at.topic, topicLink(at.topic).slice(2)]]}
      about={
        <>
          The causes of <PositionLink position={position} />, and everything derived from it.
        </>
      }
    >
      <Card flush>
        <Loaded from={lineage}>{({ root }) => <Tree root={root} selected={selected} />}</Loaded>
      </Card>
      {lineage.data && (
        <Card
          title={<PositionLink position={selected} />}
          aside={selected !== position && <a href={`#/lineage/${selected}`}>Lineage of this event</a>}
        >
          <EventDetails key={selected} position={selected} />
        </Card>
      )}
    </Page>
  );
}
