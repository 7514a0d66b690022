/** Two results next to each other, with their differences marked. */
import { diffArrays } from "diff";
import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Schemas } from "../api";
import { Badge } from "../components/values";
import { counted } from "../format";
import { arrayLines, hexLines, payloadOf } from "./bytes";
import { parse, toLines, tokenClass, tokens } from "./json";
import { Attachments } from "./viewer";

type Result = Schemas["Event"] | null;

interface Row {
  old?: string;
  new?: string;
}

const CONTEXT_LINE_COUNT = 3;
const ROW_COUNT_MAX = 1_000;
const LINE_SIZE_MAX = 400;
/** Beyond this many edits, lines are paired by their position. */
const EDIT_COUNT_MAX = 2_000;

function linesOf(result: Result): string[] {
  if (!result) return [];
  if (result.payload_artifact) return [`(large payload, sha256:${result.payload_artifact.slice(-64)})`];
  const numbers = arrayLines(result);
  if (numbers) return numbers;
  if (result.payload === undefined) return hexLines(payloadOf(result), 8);
  const json = parse(result.payload);
  return json === undefined ? result.payload.split("\n") : toLines(json, { sortsMembers: true });
}

function pair(old: string[], updated: string[]): Row[] {
  return Array.from({ length: Math.max(old.length, updated.length) }, (_, index) => ({
    old: old[index],
    new: updated[index],
  }));
}

function align(old: string[], updated: string[]): Row[] {
  const changes = diffArrays(old, updated, { maxEditLength: EDIT_COUNT_MAX });
  if (!changes) return pair(old, updated);
  return changes.flatMap(({ value, added, removed }, index) => {
    const next = changes[index + 1];
    if (removed) return pair(value, next?.added ? next.value : []);
    return added ? (changes[index - 1]?.removed ? [] : pair([], value)) : pair(value, value);
  });
}

export function Cell({ line, other, side }: { line?: string; other?: string; side: "old" | "new" }): JSX.Element {
  if (line === undefined) return <td class={other === undefined ? undefined : "absent"} />;
  const [own, others] = [
    tokens(line.length > LINE_SIZE_MAX ? `${line.slice(0, LINE_SIZE_MAX)}…` : line),
    tokens(other?.slice(0, LINE_SIZE_MAX) ?? ""),
  ];
  const Mark = side === "old" ? "del" : "ins";
  return (
    <td class={line === other ? undefined : side}>
      {own.map((token, index) =>
        line === other || other === undefined || token === others[index] ? (
          <span class={tokenClass(token)}>{token}</span>
        ) : (
          <Mark>{token}</Mark>
        ),
      )}
    </td>
  );
}

export function SideBySide({
  old,
  updated,
  labels,
}: {
  old: Result;
  updated: Result;
  labels: [string, string];
}): JSX.Element {
  const [showsAll, setShowsAll] = useState(false);
  // An error has nothing in common with a result, so neither is marked.
  const isComparable = old?.outcome === "succeeded" && updated?.outcome === "succeeded";
  const rows = useMemo(
    () => (isComparable ? align : pair)(linesOf(old), linesOf(updated)),
    [old?.position, updated?.position],
  );
  const isNearChange = (index: number): boolean =>
    rows
      .slice(Math.max(index - CONTEXT_LINE_COUNT, 0), index + CONTEXT_LINE_COUNT + 1)
      .some((row) => row.old !== row.new);
  const visible = rows.flatMap((row, index) =>
    showsAll || rows.length <= 16 || isNearChange(index) ? [{ ...row, index }] : [],
  );
  const shown = visible.slice(0, ROW_COUNT_MAX);
  const gap = (count: number): JSX.Element | false =>
    count > 0 && (
      <tr>
        <td colSpan={2} class="gap">
          <button class="quiet" onClick={() => setShowsAll(true)}>
            {counted(count, "equal line")}
          </button>
        </td>
      </tr>
    );
  return (
    <>
      <div class="side-by-side" tabIndex={0} role="region" aria-label="Old and new result">
        <table>
          <thead>
            <tr>
              {[old, updated].map((result, side) => (
                <th scope="col">
                  <span class="row">
                    {labels[side]}
                    <Badge state={result?.outcome ?? "no result"} />
                  </span>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row, at) => (
              <>
                {gap(row.index - (shown[at - 1]?.index ?? -1) - 1)}
                <tr>
                  <Cell line={row.old} other={isComparable ? row.new : row.old} side="old" />
                  <Cell line={row.new} other={isComparable ? row.old : row.new} side="new" />
                </tr>
              </>
            ))}
            {shown.length < visible.length ? (
              <tr>
                <td colSpan={2} class="gap">
                  Only the first {counted(ROW_COUNT_MAX, "line")} are shown.
                </td>
              </tr>
            ) : (
              gap(rows.length - (shown.at(-1)?.index ?? -1) - 1)
            )}
          </tbody>
        </table>
      </div>
      <div class="columns">
        {[old, updated].map((result) => (
          <div class="stack">{result && <Attachments event={result} />}</div>
        ))}
      </div>
    </>
  );
}
