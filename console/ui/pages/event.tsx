import { GitFork } from "lucide-preact";
import type { JSX } from "preact";
import { parsePosition, type Schemas } from "../api";
import { Card, Facts, Page } from "../components/layout";
import { Loaded } from "../components/states";
import { Badge, inTopic, isQueue, PositionLink, producerOf } from "../components/values";
import { timestamp } from "../format";
import { keyOf } from "../payload/bytes";
import { Payload } from "../payload/viewer";
import { useGet } from "../polling";
import { link } from "../router";

const PATH = "/topics/{topic}/events/{partition}/{offset}";

export function causeLink(cause: Schemas["Cause"]): JSX.Element {
  return <PositionLink position={`${cause.topic}/${cause.partition}/${cause.first_offset ?? cause.offset}`} />;
}

export function Headers({ event }: { event: Schemas["Event"] }): JSX.Element | null {
  const headers = Object.entries(event.headers).sort();
  if (headers.length === 0) return null;
  return (
    <details>
      <summary>Headers ({headers.length})</summary>
      <dl class="headers mono">
        {headers.map(([name, value]) => (
          <>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </>
        ))}
      </dl>
    </details>
  );
}

export function EventDetails({ position }: { position: string }): JSX.Element {
  return (
    <Loaded from={useGet(PATH, parsePosition(position), Infinity)}>
      {(event) => (
        <div class="stack">
          <Facts
            facts={{
              Time: timestamp(event.time_ms),
              Outcome: event.outcome && <Badge state={event.outcome} />,
              Key: keyOf(event),
              Schema: event.schema,
              "Derived from": event.cause && causeLink(event.cause),
              "Written by": event.cause && producerOf(event.cause),
              "Event id": <span class="mono">{event.id}</span>,
            }}
          />
          <Payload event={event} />
          <Headers event={event} />
        </div>
      )}
    </Loaded>
  );
}

export function EventPage({ position }: { position: string }): JSX.Element {
  const { topic, partition, offset } = parsePosition(position);
  return (
    <Page
      title={`Event ${inTopic(position)}`}
      trail={[
        ["Topics", "topics"],
        [topic, `topics/${topic}`],
      ]}
      actions={
        <>
          {isQueue(topic) && <a href={link(`jobs/${position}`)}>View as job</a>}
          <a href={link(`topics/${topic}`, { partition, from: offset, order: "oldest" })}>Read on from here</a>
          <a class="button" href={link(`lineage/${position}`)}>
            <GitFork size={14} />
            Lineage
          </a>
        </>
      }
    >
      <Card>
        <EventDetails position={position} />
      </Card>
    </Page>
  );
}
