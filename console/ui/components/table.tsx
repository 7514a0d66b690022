import { ArrowDown, ArrowUp } from "lucide-preact";
import { Fragment, type ComponentChildren, type JSX } from "preact";
import { useState } from "preact/hooks";
import { count } from "../format";
import type { Pages } from "../polling";
import { current, linkWith } from "../router";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ComponentChildren;
  /** `number` and `actions` align right. `fill` takes the remaining width and clips. */
  kind?: "number" | "fill" | "actions";
  /** Makes the column sortable: numbers from the highest, and text from A. */
  sortBy?: (row: Row) => number | string;
}

interface TableProps<Row> {
  label: string;
  rows: Row[];
  rowKey: (row: Row) => string | number;
  columns: (Column<Row> | false)[];
  empty?: ComponentChildren;
  /** Content below a row. */
  detail?: (row: Row) => ComponentChildren;
  /** How many rows are shown before the user asks for more. */
  limit?: number;
}

export function Table<Row>({
  label,
  rows,
  rowKey,
  empty,
  detail,
  limit = 100,
  ...props
}: TableProps<Row>): JSX.Element {
  const [extra, setExtra] = useState(0);
  if (rows.length === 0) return <>{empty}</>;
  const columns = props.columns.filter((column) => column !== false);
  const sorted = columns.find((column) => column.sortBy && column.title === current().query.sort);
  const compare = (one: number | string, other: number | string): number =>
    typeof one === "number" ? Number(other) - one : one.localeCompare(String(other));
  const sortBy = sorted?.sortBy;
  const shown = (sortBy ? rows.toSorted((one, other) => compare(sortBy(one), sortBy(other))) : rows).slice(
    0,
    limit + extra,
  );
  return (
    <>
      <div class="table" role="region" aria-label={label} tabIndex={0}>
        <table>
          <thead>
            <tr>
              {columns.map((column) => (
                <th
                  scope="col"
                  class={column.kind}
                  aria-sort={column !== sorted ? undefined : column.kind === "number" ? "descending" : "ascending"}
                >
                  {column.sortBy ? (
                    <a href={linkWith({ sort: column.title })}>
                      {column.title}
                      {column === sorted &&
                        (column.kind === "number" ? <ArrowDown size={12} /> : <ArrowUp size={12} />)}
                    </a>
                  ) : (
                    <span class={column.kind === "actions" ? "visually-hidden" : undefined}>{column.title}</span>
                  )}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row) => {
              const below = detail?.(row);
              return (
                <Fragment key={rowKey(row)}>
                  <tr>
                    {columns.map((column) => (
                      <td class={column.kind}>{column.cell(row)}</td>
                    ))}
                  </tr>
                  {below && (
                    <tr class="detail">
                      <td colSpan={columns.length}>{below}</td>
                    </tr>
                  )}
                </Fragment>
              );
            })}
          </tbody>
        </table>
      </div>
      {shown.length < rows.length && (
        <footer>
          <span class="muted">
            {count(shown.length)} of {count(rows.length)}
          </span>
          <button onClick={() => setExtra(extra + 200)}>Show more</button>
        </footer>
      )}
    </>
  );
}

/** The progress of a listing, with the button that stops or continues it. */
export function PagesFooter<Row>({ pages }: { pages: Pages<Row> }): JSX.Element | null {
  const { data, isSearching } = pages;
  if (!data?.cursor) return null;
  const searched = data.scanned ? `, ${count(data.scanned)} read, ${count(data.remaining ?? 0)} to go` : "";
  return (
    <footer>
      <span class="row muted" role="status">
        {isSearching && <span class="spinner" />}
        {isSearching ? "Searching: " : ""}
        {count(data.rows.length)} found{searched}
      </span>
      <button onClick={isSearching ? pages.stop : pages.more}>
        {isSearching ? "Stop" : data.rows.length < 50 ? "Continue" : "Load more"}
      </button>
    </footer>
  );
}
