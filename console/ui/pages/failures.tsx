/** The pipelines that have failed recently, each as the job that started it. */
import { CircleCheck } from "lucide-preact";
import type { JSX } from "preact";
import type { Input, Output, Schemas } from "../api";
import { WindowPicker } from "../components/chart";
import { Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { Table } from "../components/table";
import { Ago, Badge, PositionLink } from "../components/values";
import { causeOf } from "../format";
import { useGet, type Loading } from "../polling";
import { current } from "../router";
import { LastStep } from "./queue";

type Listing = Loading<Output<"/pipelines">>;

const COUNT_MAX = 200;
const LATEST_COUNT = 5;

export function useFailures(selection: Pick<Input<"/pipelines">, "app" | "ended_since">): Listing {
  return useGet("/pipelines", { ...selection, state: ["failed", "dead"], limit: COUNT_MAX }, 10_000);
}

function FailureTable({ rows }: { rows: Schemas["JobRow"][] }): JSX.Element {
  return (
    <Table
      label="Failures"
      rows={rows}
      limit={COUNT_MAX}
      rowKey={(job) => job.position}
      columns={[
        { title: "Job", cell: (job) => <PositionLink position={job.position} /> },
        { title: "State", cell: (job) => <Badge state={job.state} /> },
        {
          title: "Error",
          kind: "fill",
          cell: ({ pipeline, error }) =>
            pipeline ? <LastStep pipeline={pipeline} /> : <span class="text-bad">{causeOf(error ?? "")}</span>,
        },
        { title: "Ended", cell: (job) => <Ago ms={job.ended_ms ?? job.time_ms} /> },
      ]}
    />
  );
}

export function LatestFailures({ from, href }: { from: Listing; href: string }): JSX.Element | null {
  if (!from.data?.pipelines.length) return null;
  return (
    <Card title="Latest failures" aside={<a href={href}>Show all</a>} flush>
      <FailureTable rows={from.data.pipelines.slice(0, LATEST_COUNT)} />
    </Card>
  );
}

export function Failures(): JSX.Element {
  const { app, window = "15m" } = current().query;
  const listing = useFailures({ app, ended_since: window });
  return (
    <Page
      title={app ? `Failures of ${app}` : "Failures"}
      trail={[app ? [app, `apps/${app}`] : ["Jobs", "jobs"]]}
      about="Jobs that have failed and were not retried. A pipeline is listed once, as the job that started it."
      actions={<WindowPicker selected={window} />}
    >
      <Card flush>
        <Loaded from={listing}>
          {({ pipelines, partial }) => (
            <>
              <FailureTable rows={pipelines} />
              {pipelines.length === 0 && !partial && (
                <Empty icon={CircleCheck} title={`No failures in the last ${window}`} />
              )}
              {partial && (
                <footer class="note muted">There may be more. The page of a queue lists all of its own.</footer>
              )}
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
