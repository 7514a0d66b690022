/** The address of the current view. It is in the fragment, so the server serves one page whatever its path. */
import { useEffect, useState } from "preact/hooks";

export interface Route {
  segments: string[];
  query: Record<string, string | undefined>;
}

type Query = Record<string, string | number | undefined>;

export function current(): Route {
  const [path = "", ...query] = location.hash.replace(/^#\/?/, "").split("?");
  // A lone % would make decodeURIComponent throw.
  const decode = (segment: string): string => new URLSearchParams(`s=${segment.replaceAll("+", "%2B")}`).get("s") ?? "";
  return {
    segments: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
}

export function useRoute(): Route {
  const [, setHash] = useState(location.hash);
  useEffect(() => {
    const update = (): void => setHash(location.hash);
    addEventListener("hashchange", update);
    update();
    return () => removeEventListener("hashchange", update);
  }, []);
  return current();
}

/** `path` holds names of topics, replays and the like, which need no escaping. */
export function link(path: string, query: Query = {}): string {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value === undefined || value === "" ? [] : [[name, String(value)]],
  );
  return `#/${path}${pairs.length > 0 ? "?" : ""}${new URLSearchParams(pairs).toString()}`;
}

/** The current view with some parameters changed. */
export function linkWith(changes: Query): string {
  const { segments, query } = current();
  return link(segments.map(encodeURIComponent).join("/"), { ...query, ...changes });
}

export function go(href: string): void {
  location.hash = href;
}

/** Changes parameters without an entry in the history. */
export function replaceQuery(changes: Query): void {
  location.replace(linkWith(changes));
}
