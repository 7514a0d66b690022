import { Layers } from "lucide-preact";
import type { JSX } from "preact";
import type { Output, Schemas } from "../api";
import { matchesName, NameFilter } from "../components/form";
import { Card, Page, Tabs } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table, type Column } from "../components/table";
import { Badge, Count } from "../components/values";
import { counted, rate, size } from "../format";
import { useGet } from "../polling";
import { current, link, linkWith } from "../router";

type Row = Output<"/topics">["topics"][number];

const CLASSES: [string, string][] = [
  ["", "All"],
  ["events", "Events"],
  ["jobs", "Jobs"],
  ["results", "Results"],
  ["streams", "Streams"],
  ["dead", "Dead letters"],
];

export function Topics(): JSX.Element {
  const [listed, statistics] = [useGet("/topics", {}, 10_000), useGet("/statistics", { window: "1m" }, 5_000)];
  const figures = new Map(statistics.data?.topics.map((row) => [row.topic, row]));
  const selected = current().query.class ?? "";
  const figure = (
    title: string,
    of: (row: Schemas["TopicStatistics"]) => string | null,
    show: (amount: string) => JSX.Element | string,
  ): Column<Row> => {
    const amount = ({ topic }: Row): string | null => {
      const row = figures.get(topic);
      return row ? of(row) : null;
    };
    const cell = (row: Row, value = amount(row)): JSX.Element => (
      <span class={Number(value) ? undefined : "muted"}>{value === null ? "–" : show(value)}</span>
    );
    return { title, kind: "number", sortBy: (row) => Number(amount(row)), cell };
  };
  return (
    <Page
      title="Topics"
      about={listed.data ? counted(listed.data.topics.length, "topic") : "\u00a0"}
      actions={
        <>
          <NameFilter label="Filter topics" />
          <Tabs
            kind="segments"
            label="Class"
            selected={selected}
            tabs={CLASSES}
            href={(name) => linkWith({ class: name })}
          />
        </>
      }
    >
      <Card flush>
        <Loaded from={listed}>
          {({ topics }) => (
            <Table
              label="Topics"
              rows={topics.filter((row) => matchesName(row.topic) && [row.class, ""].includes(selected))}
              rowKey={(row) => row.topic}
              empty={
                topics.length > 0 ? (
                  <Empty icon={Layers} title="No topic matches" />
                ) : (
                  <Empty icon={Layers} title="No topics yet">
                    Create one with <code>arqon topic create NAME</code>.
                  </Empty>
                )
              }
              columns={[
                {
                  title: "Topic",
                  kind: "fill",
                  sortBy: (row) => row.topic,
                  cell: ({ topic }) => (
                    <>
                      <a href={link(`topics/${topic}`)}>{topic}</a>{" "}
                      {Boolean(figures.get(topic)?.unavailable_partitions) && <Badge state="unreachable" />}
                    </>
                  ),
                },
                { title: "Class", cell: (row) => <span class="muted">{row.class}</span> },
                {
                  title: "Partitions",
                  kind: "number",
                  sortBy: (row) => row.partition_count,
                  cell: (row) => row.partition_count,
                },
                figure(
                  "Events",
                  (row) => row.events,
                  (events) => <Count of={events} />,
                ),
                figure("Size", (row) => row.size, size),
                figure(
                  "Rate",
                  (row) => row.recent_events,
                  (events) => rate(Number(events) / 60),
                ),
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
