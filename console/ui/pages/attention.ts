/** Decides what the overview asks an administrator to look at. */
import type { Output, Schemas } from "../api";
import type { Severity } from "../components/states";
import { topicLink } from "../components/values";
import { counted } from "../format";
import { link } from "../router";

export interface Finding {
  severity: Severity;
  text: string;
  href: string;
}

type Candidate = [applies: unknown, severity: Severity, text: string, href: string];

function findings(candidates: Candidate[]): Finding[] {
  return candidates.flatMap(([applies, severity, text, href]) => (applies ? [{ severity, text, href }] : []));
}

/** Kinds of problems that leave all data available and safe for now. */
const WARNING_KINDS = ["not_ready", "settings", "zone", "link", "time"];

export function clusterFindings(cluster: Schemas["ClusterStatusResponse"]): Finding[] {
  const href = link("cluster");
  const listed = cluster.problems?.problems.map(({ node, kind, message }): Candidate => {
    const isNamed = node === "0" || message.startsWith(`node ${node} `);
    const text = isNamed ? message.charAt(0).toUpperCase() + message.slice(1) : `Node ${node}: ${message}`;
    return [true, WARNING_KINDS.includes(kind) ? "warn" : "bad", text, href];
  });
  return findings([
    ...(listed ?? [
      [true, "warn", "The cluster's health is unknown, because this node's version lists no problems", href],
    ]),
    [
      cluster.format < cluster.format_newest,
      "info",
      "An upgrade is unfinished; run arqon cluster finish-upgrade",
      href,
    ],
  ]);
}

export function topicFindings({ topic, refuses, queue }: Schemas["TopicStatistics"]): Finding[] {
  const [ready, dead, isPaused] = [Number(queue?.ready ?? 0), Number(queue?.dead_letters ?? 0), queue?.paused.length];
  return findings([
    [queue?.open_pulses, "bad", `${topic} has an open pulse, so its hardware may be on`, link(`topics/${topic}`)],
    [refuses, "bad", `${topic} rejects writes: ${refuses ?? ""}`, link(`topics/${topic}`, { tab: "partitions" })],
    [dead, "bad", `${topic} has ${counted(dead, "dead letter")}`, link(`jobs/${topic}`, { tab: "dead-letters" })],
    [isPaused, "warn", `${topic} is paused, with ${counted(ready, "job")} waiting`, topicLink(topic)],
    [
      !isPaused && ready && queue?.running === "0" && !queue.has_questions,
      "warn",
      `${topic} has ${counted(ready, "job")} waiting and none running`,
      link(`jobs/${topic}`, { state: "waiting" }),
    ],
  ]);
}

export function circuitFindings({ circuit, edges }: Schemas["CircuitStatus"]): Finding[] {
  return findings(
    edges.map(({ name, stopped, paused, problems }) => [
      stopped || paused || problems[0],
      stopped ? "bad" : "warn",
      `Circuit ${circuit?.name ?? ""}: ${problems[0] ?? `edge ${name} is ${stopped ? "stopped" : "paused"}`}`,
      link("circuits"),
    ]),
  );
}

const ROLLBACK_AGE_MS_MAX = 7 * 86_400_000;

/** The canaries that the cluster rolled back in the last week, unless their queue has had another release since. */
export function canaryFindings({ canaries, promotions, replays }: Output<"/replays">): Finding[] {
  const releases = [...canaries, ...promotions];
  const open = canaries.filter(
    ({ phase, topic, ended_ms }) =>
      phase === "rolled_back" &&
      Date.now() - ended_ms < ROLLBACK_AGE_MS_MAX &&
      !releases.some((release) => release.topic === topic && Number(release.time_ms) > ended_ms),
  );
  // An app is rolled back on all its queues at once.
  return open
    .filter((canary) => !canary.app || open.findLast(({ app }) => app === canary.app) === canary)
    .map(({ app, operator, topic, reason, replay }) => {
      const evidence = replays.find(({ id }) => id === replay);
      return {
        severity: "warn",
        text: `The canary of ${app ? `app ${app}` : `${operator} on ${topic}`} was rolled back: ${reason ?? ""}`,
        href: app ? link(`apps/${app}`) : evidence ? link(`replays/${evidence.name}`) : topicLink(topic),
      };
    });
}

export function stopFinding({ operator_type, subject, reason }: Schemas["OperatorStop"]): Finding {
  return {
    severity: "bad",
    text: `${operator_type === "*" ? "Every rig" : `Operator ${operator_type}`} was stopped by ${subject}${reason && `: ${reason}`}`,
    href: link("operators"),
  };
}
