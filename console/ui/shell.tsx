/** The sidebar, and the choice of page. */
import {
  CalendarClock,
  Cpu,
  GitCompareArrows,
  Layers,
  LayoutDashboard,
  ListChecks,
  LogOut,
  Package,
  SearchX,
  Server,
  ShieldCheck,
  SunMoon,
  Workflow,
} from "lucide-preact";
import { Fragment, type JSX, type TargetedSubmitEvent } from "preact";
import { useContext, useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { request } from "./api";
import { Dialogs, Toasts } from "./components/commands";
import { valuesOf } from "./components/form";
import { Page } from "./components/layout";
import { Empty, Notice } from "./components/states";
import { Apps } from "./pages/apps";
import { Circuits } from "./pages/circuits";
import { Cluster } from "./pages/cluster";
import { EventPage } from "./pages/event";
import { Failures } from "./pages/failures";
import { Job } from "./pages/job";
import { Lineage } from "./pages/lineage";
import { Operators } from "./pages/operators";
import { Overview } from "./pages/overview";
import { Policies } from "./pages/policies";
import { Queue } from "./pages/queue";
import { Queues } from "./pages/queues";
import { Replay } from "./pages/replay";
import { Replays } from "./pages/replays";
import { Schedules } from "./pages/schedules";
import { Search } from "./pages/search";
import { Topic } from "./pages/topic";
import { Topics } from "./pages/topics";
import { current, go, link, useRoute } from "./router";
import { reloadAllTabs, SessionContext } from "./session";

const SECTIONS = [
  ["", "Overview", LayoutDashboard],
  ["jobs", "Jobs", ListChecks],
  ["schedules", "Schedules", CalendarClock],
  ["topics", "Topics", Layers],
  ["circuits", "Circuits", Workflow],
  ["operators", "Operators", Cpu],
  ["apps", "Apps", Package],
  ["replays", "Replays", GitCompareArrows],
  ["policies", "Policies", ShieldCheck],
  ["cluster", "Cluster", Server],
] as const;
/** The pages that have no section of their own. */
const SECTION_OF: Record<string, string | undefined> = { lineage: "topics", failures: "jobs" };

export function applyTheme(): void {
  document.documentElement.style.colorScheme = localStorage.getItem("arqon-theme") ?? "";
}

function switchTheme(): void {
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  if ((localStorage.getItem("arqon-theme") ?? preferred) === preferred)
    localStorage.setItem("arqon-theme", preferred === "dark" ? "light" : "dark");
  else localStorage.removeItem("arqon-theme");
  applyTheme();
}

function page([section = "", ...rest]: string[]): JSX.Element {
  const [name = "", position] = [rest[0], rest.join("/")];
  switch (`${section}/${rest.length}`) {
    case "/0":
      return <Overview />;
    case "failures/0":
      return <Failures />;
    case "jobs/0":
      return <Queues />;
    case "jobs/1":
      return <Queue topic={name} />;
    case "jobs/3":
      return <Job position={position} />;
    case "schedules/0":
      return <Schedules />;
    case "topics/0":
      return <Topics />;
    case "topics/1":
      return <Topic topic={name} />;
    case "topics/3":
      return <EventPage position={position} />;
    case "lineage/3":
      return <Lineage position={position} />;
    case "circuits/0":
      return <Circuits />;
    case "operators/0":
      return <Operators />;
    case "apps/0":
    case "apps/1":
      return <Apps name={rest[0]} />;
    case "replays/0":
      return <Replays />;
    case "replays/1":
      return <Replay name={name} />;
    case "policies/0":
      return <Policies />;
    case "cluster/0":
      return <Cluster />;
    case "search/0":
      return <Search text={current().query.q?.trim() ?? ""} />;
    default:
      return (
        <Page title="Not found">
          <Empty icon={SearchX} title="There is no such page">
            <a href={link("")}>Go to the overview</a>
          </Empty>
        </Page>
      );
  }
}

/** Keeps the sidebar usable if a page cannot show what it received. */
function Content({ segments }: { segments: string[] }): JSX.Element {
  const [error] = useErrorBoundary(reportError) as [unknown, unknown];
  return error instanceof Error ? (
    <Page title="Error">
      <Notice severity="bad">{`This page failed: ${error.message}`}</Notice>
    </Page>
  ) : (
    page(segments)
  );
}

export function Shell(): JSX.Element {
  const [{ segments }, session] = [useRoute(), useContext(SessionContext)];
  const [main, search, path] = [useRef<HTMLElement>(null), useRef<HTMLInputElement>(null), segments.join("/")];
  const section = SECTION_OF[segments[0] ?? ""] ?? segments[0] ?? "";
  useEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path]);
  useEffect(() => {
    const focusSearch = (event: KeyboardEvent): void => {
      if (event.key !== "/" || (event.target as Element).matches("input, textarea, select")) return;
      event.preventDefault();
      search.current?.select();
      search.current?.focus();
    };
    addEventListener("keydown", focusSearch);
    return () => removeEventListener("keydown", focusSearch);
  }, []);
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    go(link("search", valuesOf(event.currentTarget)));
  };
  const signOut = (): void => void request("api/v1/session", { method: "DELETE" }).then(reloadAllTabs);
  return (
    <div class="shell">
      <aside class="sidebar">
        <a class="brand" href={link("")}>
          <img src="icon.svg" alt="" />
          ArqonBus
        </a>
        <form role="search" onSubmit={submit}>
          <input
            ref={search}
            name="q"
            type="search"
            aria-label="Find a job or topic"
            placeholder="Find a job or topic"
            autocomplete="off"
            aria-keyshortcuts="/"
          />
          <kbd aria-hidden="true">/</kbd>
        </form>
        <nav aria-label="Sections">
          {SECTIONS.map(([path, label, Icon]) => (
            <a href={link(path)} aria-current={path === section ? "page" : undefined}>
              <Icon size={16} />
              {label}
            </a>
          ))}
        </nav>
        <footer>
          <div class="grow">
            <strong class="clip">{session?.subject}</strong>
            <span class="clip muted small" title={`Cluster ${session?.cluster ?? ""}`}>
              tenant {session?.caller.tenant}
            </span>
          </div>
          <button
            class="quiet"
            title="Switch between light and dark"
            aria-label="Switch between light and dark"
            onClick={switchTheme}
          >
            <SunMoon size={16} />
          </button>
          <button class="quiet" title="Sign out" aria-label="Sign out" onClick={signOut}>
            <LogOut size={16} />
          </button>
        </footer>
      </aside>
      <main ref={main} tabIndex={-1}>
        <Fragment key={path}>
          <Content segments={segments} />
        </Fragment>
      </main>
      <Dialogs />
      <Toasts />
    </div>
  );
}
