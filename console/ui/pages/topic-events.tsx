/** The events of a topic: browsing, searching and the live tail. */
import { ChevronDown, ChevronRight, Inbox, Pause, Play, Radio } from "lucide-preact";
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { asApiError, get, type Input, type Schemas } from "../api";
import { Filters } from "../components/form";
import { Card, Tabs } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { PagesFooter, Table } from "../components/table";
import { Badge, inTopic } from "../components/values";
import { count, size, timestamp } from "../format";
import { keyOf, preview } from "../payload/bytes";
import { pause, usePages, useTask, type Loading } from "../polling";
import { current, link, linkWith, replaceQuery } from "../router";
import { EventDetails } from "./event";

type Row = Schemas["EventSummary"];
type Filter = Input<"/topics/{topic}/events">;

interface Tail {
  rows: Row[];
  cursor: string;
  shown: number;
  skipped: number;
  warnings: string[];
}

const PATH = "/topics/{topic}/events";
const TAIL_INTERVAL_MS = 500;
const TAIL_ROW_COUNT = 100;
const TAIL_RATES = ["2", "20", "200"];

function warningsOf({ warnings, filter_error }: { warnings: string[]; filter_error: string | null }): string[] {
  return filter_error
    ? [...warnings, `Events on which the expression fails are left out, such as ${filter_error}`]
    : warnings;
}

function EventTable({ rows, empty }: { rows: Row[]; empty: JSX.Element }): JSX.Element {
  const { open, live } = current().query;
  const toggle = ({ position }: Row): JSX.Element => {
    const isOpen = open === inTopic(position);
    // The tail would move the row away.
    const click = (): void => replaceQuery({ open: isOpen ? undefined : inTopic(position), live: live && "paused" });
    return (
      <span class="row nowrap">
        <button class="quiet" aria-expanded={isOpen} aria-label={`Details of ${inTopic(position)}`} onClick={click}>
          {isOpen ? <ChevronDown size={14} /> : <ChevronRight size={14} />}
        </button>
        <a class="mono" href={link(`topics/${position}`)}>
          {inTopic(position)}
        </a>
      </span>
    );
  };
  return (
    <Table
      label="Events"
      rows={rows}
      limit={Infinity}
      rowKey={(row) => row.position}
      empty={empty}
      detail={({ position }) => open === inTopic(position) && <EventDetails position={position} />}
      columns={[
        { title: "Event", cell: toggle },
        { title: "Time", cell: (row) => <span class="mono muted">{timestamp(row.time_ms)}</span> },
        rows.some((row) => row.outcome) && {
          title: "Outcome",
          cell: (row) => row.outcome && <Badge state={row.outcome} />,
        },
        rows.some(keyOf) && { title: "Key", cell: (row) => <span class="clip short">{keyOf(row)}</span> },
        { title: "Payload", kind: "fill", cell: (row) => <span class="mono">{preview(row)}</span> },
        {
          title: "Size",
          kind: "number",
          cell: (row) => <span class="muted">{row.payload_size !== null && size(row.payload_size)}</span>,
        },
      ]}
    />
  );
}

/** Asks for the newest events since the last request. The server skips those above the rate without reading them. */
function LiveTail({
  filter,
  perSecond,
  isPaused,
}: {
  filter: Filter;
  perSecond: number;
  isPaused: boolean;
}): JSX.Element {
  const [state, setState] = useState<Loading<Tail>>({});
  useTask(`${perSecond} ${String(isPaused)}`, async (signal) => {
    let tail = state.data;
    while (!isPaused || !tail) {
      try {
        const limit = tail ? (perSecond * TAIL_INTERVAL_MS) / 1_000 : 10;
        const page = await get(PATH, { ...filter, limit, cursor: tail?.cursor }, signal);
        tail = {
          rows: [...page.events, ...(tail?.rows ?? [])].slice(0, TAIL_ROW_COUNT),
          cursor: page.tail || (tail?.cursor ?? ""),
          shown: tail ? tail.shown + page.events.length : 0,
          skipped: tail ? tail.skipped + Number(page.remaining) : 0,
          warnings: warningsOf(page),
        };
        if (!signal.aborted) setState({ data: tail });
      } catch (thrown) {
        const error = asApiError(thrown);
        if (!signal.aborted) setState({ error, data: error.isTransient ? tail : undefined });
        if (!error.isTransient) return;
      }
      await pause(TAIL_INTERVAL_MS, signal);
    }
  });
  return (
    <Loaded from={state}>
      {({ rows, shown, skipped }) => (
        <>
          <div class="toolbar">
            <button onClick={() => replaceQuery({ live: isPaused ? "on" : "paused", open: undefined })}>
              {isPaused ? (
                <>
                  <Play size={14} />
                  Resume
                </>
              ) : (
                <>
                  <Pause size={14} />
                  Pause
                </>
              )}
            </button>
            <Badge state={isPaused ? "paused" : state.error ? "unreachable" : "live"} />
            <span class="muted grow">
              {count(shown)} new{skipped > 0 && `, ${count(skipped)} skipped to stay within the rate`}
            </span>
            <span class="muted">At most</span>
            <Tabs
              kind="segments"
              label="Rate limit"
              selected={String(perSecond)}
              tabs={TAIL_RATES.map((rate) => [rate, `${rate}/s`])}
              href={(rate) => linkWith({ rate })}
            />
          </div>
          <EventTable rows={rows} empty={<Empty icon={Radio} title="Waiting for events" />} />
        </>
      )}
    </Loaded>
  );
}

function Browse({ filter }: { filter: Filter }): JSX.Element {
  const pages = usePages(
    JSON.stringify(filter),
    async (cursor, signal) => {
      const page = await get(PATH, { ...filter, cursor }, signal);
      return {
        rows: page.events,
        cursor: page.cursor,
        scanned: Number(page.scanned),
        remaining: Number(page.remaining),
        warnings: warningsOf(page),
      };
    },
    Infinity,
  );
  const isFiltered = [filter.contains, filter.where, filter.from, filter.until].some(Boolean);
  const empty = pages.data?.cursor ? (
    <></>
  ) : (
    <Empty icon={Inbox} title={isFiltered ? "No event matches" : "No events yet"}>
      {isFiltered ? `${count(pages.data?.scanned ?? 0)} were searched.` : "Choose Live to see them as they arrive."}
    </Empty>
  );
  return (
    <>
      <Loaded from={pages}>{({ rows }) => <EventTable rows={rows} empty={empty} />}</Loaded>
      <PagesFooter pages={pages} />
    </>
  );
}

export function Events({ topic }: { topic: string }): JSX.Element {
  const { partition, contains, where, from, until, order, live, rate = "" } = current().query;
  // The server reports a partition that is not a number.
  const filter: Filter = { topic, contains, where, partition: partition as number | undefined };
  const view = (value: string): string =>
    linkWith({
      live: value === "live" ? "on" : undefined,
      order: value === "oldest" ? value : undefined,
      open: undefined,
    });
  return (
    <Card flush>
      <div class="filter-bar">
        <Tabs
          kind="segments"
          label="Order"
          selected={live ? "live" : (order ?? "newest")}
          tabs={[
            ["newest", "Newest"],
            ["oldest", "Oldest"],
            ["live", "Live"],
          ]}
          href={view}
        />
        <Filters
          key={Boolean(live)}
          fields={[
            { name: "contains", label: "Contains", placeholder: "exact text in payload or key", wide: true },
            { name: "where", label: "Expression", placeholder: "data.volts > 5", wide: true },
            { name: "partition", label: "Partition", placeholder: "all" },
            ...(live
              ? []
              : [
                  { name: "from", label: "From", placeholder: "2h or offset" },
                  { name: "until", label: "Until", placeholder: "now" },
                ]),
          ]}
        />
      </div>
      {live ? (
        <LiveTail
          key={JSON.stringify(filter)}
          filter={filter}
          perSecond={TAIL_RATES.includes(rate) ? Number(rate) : 20}
          isPaused={live === "paused"}
        />
      ) : (
        <Browse filter={{ ...filter, from, until, order: order === "oldest" ? order : undefined }} />
      )}
    </Card>
  );
}
