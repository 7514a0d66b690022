/** Finds topics by name, and jobs by id and sweeps by name in all queues. */
import { ListChecks } from "lucide-preact";
import type { JSX } from "preact";
import { useEffect } from "preact/hooks";
import { ApiError, get, parsePosition, type Schemas } from "../api";
import { Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { PagesFooter, Table } from "../components/table";
import { isQueue, sweepFilter, topicLink } from "../components/values";
import { useGet, usePages } from "../polling";
import { link } from "../router";
import { JobTable } from "./queue";

/** Searches the queues, each until it has given `limit` jobs. */
function useJobs(
  key: string | null,
  queues: string[],
  filter: { id?: string; where?: string; limit?: number },
): ReturnType<typeof usePages<Schemas["JobRow"]>> {
  // The cursor lists the queues that remain, each with its own cursor. They take turns, so a long one delays no other.
  return usePages(
    key,
    async (cursor, signal) => {
      const [[topic, rest] = [], ...others] = cursor
        ? (JSON.parse(cursor) as string[][])
        : queues.map((queue) => [queue]);
      const skipRefused = (error: unknown): undefined => {
        if (!(error instanceof ApiError) || error.isTransient) throw error;
      };
      const page = topic
        ? await get("/queues/{topic}/jobs", { topic, ...filter, cursor: rest }, signal).catch(skipRefused)
        : undefined;
      const remaining = page?.cursor && page.jobs.length !== filter.limit ? [...others, [topic, page.cursor]] : others;
      return { rows: page?.jobs ?? [], cursor: remaining.length > 0 ? JSON.stringify(remaining) : null, warnings: [] };
    },
    Infinity,
  );
}

export function Search({ text }: { text: string }): JSX.Element {
  const topics = useGet("/topics", {}, Infinity);
  const names = topics.data?.topics.map((row) => row.topic) ?? [];
  const queues = names.filter(isQueue);
  const position = /^([^/]+)\/\d+\/\d+$/.exec(text)?.[1];
  useEffect(() => {
    if (position && names.includes(position))
      location.replace(link(`${isQueue(position) ? "jobs" : "topics"}/${text}`));
  }, [text, topics.data]);
  const key = topics.data && text ? text : null;
  const jobs = useJobs(key, queues, { id: text });
  const sweeps = useJobs(key, queues, { where: sweepFilter(text), limit: 1 });
  const sweepQueues = sweeps.data?.rows.map((job) => parsePosition(job.position).topic) ?? [];
  const matching = names.filter((name) => name.toLowerCase().includes(text.toLowerCase()));
  return (
    <Page
      title={`Search for “${text}”`}
      about="Finds a job by its id, a sweep by its name, a topic by a part of its name, or an event by TOPIC/PARTITION/OFFSET."
    >
      {matching.length > 0 && (
        <Card flush>
          <Table
            label="Topics"
            rows={matching}
            limit={10}
            rowKey={(name) => name}
            columns={[{ title: "Topic", kind: "fill", cell: (name) => <a href={topicLink(name)}>{name}</a> }]}
          />
        </Card>
      )}
      {(sweepQueues.length > 0 || sweeps.data?.cursor) && (
        <Card title="Sweeps with this name" flush>
          <Table
            label="Sweeps"
            rows={sweepQueues}
            rowKey={(queue) => queue}
            empty={<></>}
            columns={[
              {
                title: "Queue",
                kind: "fill",
                cell: (queue) => <a href={link(`jobs/${queue}`, { where: sweepFilter(text) })}>{queue}</a>,
              },
            ]}
          />
          <PagesFooter pages={sweeps} />
        </Card>
      )}
      {text && (
        <Card title="Jobs with this id" flush>
          <Loaded from={topics.data ? jobs : { error: topics.error }}>
            {({ rows, cursor }) => (
              <JobTable
                rows={rows}
                showsTopic
                empty={
                  cursor ? (
                    <></>
                  ) : (
                    <Empty icon={ListChecks} title="No job has this id">
                      To search keys or payloads, open a queue or topic.
                    </Empty>
                  )
                }
              />
            )}
          </Loaded>
          <PagesFooter pages={jobs} />
        </Card>
      )}
    </Page>
  );
}
