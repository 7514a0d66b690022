import { Graph, layout } from "@dagrejs/dagre";
import { Pause, Play, Workflow } from "lucide-preact";
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import { post, type Schemas } from "../api";
import { ask, Command, done } from "../components/commands";
import { Card, Page } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { Table } from "../components/table";
import { Badge, Count, isQueue, topicLink } from "../components/values";
import { compact, counted, rate } from "../format";
import { useGet } from "../polling";
import { useCan } from "../session";

type Figures = Map<string, Schemas["TopicStatistics"]>;
type Point = { x: number; y: number };

type Edge = Schemas["EdgeSpec"] & {
  state: "active" | "paused" | "stopped" | "no operator";
  perSecond: number;
  lag: number;
  status?: Schemas["EdgeStatus"];
};

const NODE_HEIGHT = 48;
const CHARACTER_WIDTH = 7.2;

/** An operator's edge has no figures of its own: its rate is that of its results, and its lag is its queue's backlog. */
function edgesOf({ circuit, edges }: Schemas["CircuitStatus"], figures: Figures): Edge[] {
  return (circuit?.edges ?? []).map((spec, index) => {
    const status = edges[index];
    const isUnserved = spec.operator && !status?.operators.some((operator) => operator.live);
    return {
      ...spec,
      status,
      state: status?.stopped ? "stopped" : status?.paused ? "paused" : isUnserved ? "no operator" : "active",
      perSecond: spec.operator ? Number(figures.get(spec.to)?.recent_events ?? 0) / 10 : (status?.per_second ?? 0),
      lag: Number((spec.operator ? figures.get(spec.from)?.queue?.ready : status?.lag) ?? 0),
    };
  });
}

function place(edges: Edge[]) {
  const graph = new Graph({ multigraph: true }).setGraph({
    rankdir: "LR",
    ranksep: 20,
    nodesep: 24,
    marginx: 2,
    marginy: 8,
  });
  for (const { from, to, name } of edges) {
    for (const topic of [from, to])
      graph.setNode(topic, { width: Math.max(topic.length * CHARACTER_WIDTH, 72) + 20, height: NODE_HEIGHT });
    graph.setEdge(from, to, { width: Math.max(name.length * CHARACTER_WIDTH, 76), height: 52, labelpos: "c" }, name);
  }
  layout(graph);
  return {
    size: graph.graph() as { width: number; height: number },
    topics: graph.nodes().map((topic) => ({ topic, ...(graph.node(topic) as Point & { width: number }) })),
    routes: edges.map(({ from, to, name }) => graph.edge(from, to, name) as Point & { points: Point[] }),
  };
}

function Diagram({ name, edges, figures }: { name: string; edges: Edge[]; figures: Figures }): JSX.Element {
  const { size, topics, routes } = useMemo(
    () => place(edges),
    [JSON.stringify(edges.map(({ from, to, name }) => [from, to, name]))],
  );
  return (
    <div class="diagram" tabIndex={0} role="region" aria-label={`Graph of ${name}`}>
      <svg
        viewBox={`0 0 ${size.width} ${size.height}`}
        style={{ maxWidth: `${size.width}px`, minWidth: `${size.width * 0.75}px` }}
      >
        <marker id={`arrow-${name}`} viewBox="0 0 8 8" refX="8" refY="4" markerWidth="6" markerHeight="6" orient="auto">
          <path d="M0 0 8 4 0 8z" />
        </marker>
        {routes.map(({ points, x, y }, index) => {
          const edge = edges[index];
          return (
            edge && (
              <g class={`edge ${edge.operator && "by-operator"} ${edge.state === "active" ? "" : "is-stuck"}`}>
                <polyline
                  points={points.map((point) => `${point.x},${point.y}`).join(" ")}
                  marker-end={`url(#arrow-${name})`}
                />
                <text x={x} y={y - 9} class="name">
                  {edge.name}
                </text>
                <text x={x} y={y + 17}>
                  {edge.state === "active" ? rate(edge.perSecond) : edge.state}
                </text>
                {edge.lag > 0 && (
                  <text x={x} y={y + 31} class="lag">
                    lag {compact(edge.lag)}
                  </text>
                )}
              </g>
            )
          );
        })}
        {topics.map(({ topic, x, y, width }) => (
          <a href={topicLink(topic)} class={isQueue(topic) ? "node queue" : "node"}>
            <rect x={x - width / 2} y={y - NODE_HEIGHT / 2} width={width} height={NODE_HEIGHT} rx={8} />
            <text x={x} y={y - 3} class="name">
              {topic}
            </text>
            <text x={x} y={y + 13}>
              {figures.has(topic) && `${compact(Number(figures.get(topic)?.events))} events`}
            </text>
          </a>
        ))}
      </svg>
    </div>
  );
}

function Circuit({ status, figures }: { status: Schemas["CircuitStatus"]; figures: Figures }): JSX.Element {
  const [name, edges] = [status.circuit?.name ?? "", edgesOf(status, figures)];
  const change = (action: "pause" | "resume", verb: string) => async (): Promise<void> =>
    done(`${verb} ${name}.`, await post("/circuits/{name}", { name, action }));
  const own = edges.filter((edge) => !edge.operator);
  const active = own.filter((edge) => edge.state === "active");
  const askToPause = (): void =>
    ask({
      title: `Pause ${name}?`,
      confirm: "Pause",
      body: <p>{counted(active.length, "edge")} will stop deriving events, and will catch up when you resume.</p>,
      run: change("pause", "Paused"),
    });
  const canChange = useCan()("admin", name);
  const aside = (
    <>
      <span class="muted">revision {status.circuit?.revision}</span>
      {canChange && active.length < own.length && (
        <Command icon={Play} run={change("resume", "Resumed")}>
          Resume
        </Command>
      )}
      {canChange && active.length > 0 && (
        <Command icon={Pause} run={askToPause}>
          Pause
        </Command>
      )}
    </>
  );
  return (
    <Card title={name} aside={aside} flush>
      {edges.flatMap((edge) =>
        edge.status?.problems
          .slice(0, 3)
          .map((problem) => <Notice severity={edge.state === "stopped" ? "bad" : "warn"}>{problem}</Notice>),
      )}
      <Diagram name={name} edges={edges} figures={figures} />
      <Table
        label={`Edges of ${name}`}
        rows={edges}
        rowKey={(edge) => edge.name}
        columns={[
          { title: "Edge", cell: (edge) => <strong>{edge.name}</strong> },
          { title: "State", cell: (edge) => <Badge state={edge.state} /> },
          {
            title: "What it does",
            kind: "fill",
            cell: ({ operator, when, map }) =>
              operator ? (
                `Runs on the operator ${operator}`
              ) : when || map ? (
                <span class="mono" title={`${when}\n${map}`}>
                  {when && `when ${when} `}
                  {map}
                </span>
              ) : (
                "Copies every event"
              ),
          },
          { title: "Rate", kind: "number", cell: (edge) => rate(edge.perSecond) },
          {
            title: "Lag",
            kind: "number",
            cell: (edge) => <Count of={edge.status?.silent.length ? null : edge.lag} tone="warn" />,
          },
          {
            title: "Failed",
            kind: "number",
            cell: (edge) =>
              Number(edge.status?.failed) > 0 ? (
                <a href={topicLink(`${name}.failed`)}>
                  <Count of={edge.status?.failed} tone="bad" />
                </a>
              ) : (
                <Count of={edge.operator ? null : 0} />
              ),
          },
        ]}
      />
    </Card>
  );
}

export function Circuits(): JSX.Element {
  const listed = useGet("/circuits", {}, 2_000);
  const topics = [
    ...new Set(
      listed.data?.circuits.flatMap(({ circuit }) => circuit?.edges.flatMap(({ from, to }) => [from, to]) ?? []),
    ),
  ];
  // A very long list of names would not fit in an address, and without one the response covers all topics.
  const statistics = useGet(
    "/statistics",
    topics.length > 0 ? { window: "10s", topic: topics.length > 100 ? undefined : topics } : null,
    2_000,
  );
  const figures = new Map(statistics.data?.topics.map((row) => [row.topic, row]));
  return (
    <Page
      title="Circuits"
      about="Pipelines between topics. The broker runs solid edges, and operators run dashed ones."
    >
      <Loaded from={listed}>
        {({ circuits }) =>
          circuits.length > 0 ? (
            circuits.map((status) => <Circuit key={status.circuit?.name} status={status} figures={figures} />)
          ) : (
            <Card>
              <Empty icon={Workflow} title="No circuits">
                Describe one in YAML, and run <code>arqon circuit apply -f FILE</code>.
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </Page>
  );
}
