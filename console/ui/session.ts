/** The viewer. Permissions only decide which buttons are shown; the Spine enforces them. */
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Output } from "./api";

export type Session = Output<"/session">;
type Verb = "publish" | "read" | "answer" | "admin";

export const SessionContext = createContext<Session | undefined>(undefined);

/** Tabs share the cookie, so they all follow a change of the viewer. */
const tabs = new BroadcastChannel(`session ${location.pathname}`);
tabs.onmessage = () => location.reload();

export function reloadOtherTabs(): void {
  tabs.postMessage(null);
}

export function reloadAllTabs(): void {
  reloadOtherTabs();
  location.reload();
}

export function useCan(): (verb: Verb, name: string) => boolean {
  const caller = useContext(SessionContext)?.caller;
  return (verb, name) => {
    if (verb === "admin" && name === "cluster") return caller?.permissions.includes("admin:cluster") ?? false;
    const wanted = `${verb}:${name}`;
    const grants = (held: string): boolean =>
      held.endsWith("*") ? wanted.startsWith(held.slice(0, -1)) : held === wanted;
    return caller !== undefined && (caller.admin || caller.permissions.some(grants));
  };
}
