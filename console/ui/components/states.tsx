/** Loading, empty and error states. */
import { CircleAlert, CircleCheck, Info, Lock, SearchX, TriangleAlert, type LucideIcon } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import type { ApiError } from "../api";
import { causeOf, sentence } from "../format";
import type { Loading } from "../polling";

const ICONS = { good: CircleCheck, info: Info, warn: TriangleAlert, bad: CircleAlert };
export type Severity = keyof typeof ICONS;

export function SeverityIcon({ severity }: { severity: Severity }): JSX.Element {
  const Icon = ICONS[severity];
  return <Icon class={`text-${severity}`} size={16} />;
}

export function Notice({ severity, children }: { severity: Severity; children: ComponentChildren }): JSX.Element {
  return (
    <div class={`notice tone-${severity}`} role={severity === "bad" ? "alert" : "status"}>
      <SeverityIcon severity={severity} />
      <div>{typeof children === "string" ? sentence(children) : children}</div>
    </div>
  );
}

/** The cause of a job's failure, and on request the whole error. */
export function JobError({ error, severity = "bad" }: { error: string; severity?: Severity }): JSX.Element {
  const cause = <pre>{causeOf(error)}</pre>;
  return (
    <Notice severity={severity}>
      {causeOf(error) === error ? (
        cause
      ) : (
        <details>
          <summary>{cause}</summary>
          <pre>{error.replaceAll("; attempt ", "\n\nattempt ").replaceAll(" | ", "\n")}</pre>
        </details>
      )}
    </Notice>
  );
}

export function Empty({
  icon: Icon,
  title,
  children,
}: {
  icon: LucideIcon;
  title: string;
  children?: ComponentChildren;
}): JSX.Element {
  return (
    <div class="empty">
      <Icon size={26} strokeWidth={1.5} />
      <strong>{title}</strong>
      {children && <div>{children}</div>}
    </div>
  );
}

function Failure({ error }: { error: ApiError }): JSX.Element {
  const message = sentence(error.message);
  if (error.status === 403)
    return (
      <Empty icon={Lock} title="Your token cannot see this">
        {message}
      </Empty>
    );
  if (error.status === 404)
    return (
      <Empty icon={SearchX} title="Not found">
        {message}
      </Empty>
    );
  return <Notice severity="bad">{error.isTransient ? `${message} Retrying…` : message}</Notice>;
}

interface LoadedProps<T> {
  from: Loading<T>;
  children: (data: T) => ComponentChildren;
}

/** Shows the data with its warnings, or why there is none. */
export function Loaded<T extends { warnings: string[] }>({
  from: { data, error },
  children,
}: LoadedProps<T>): JSX.Element {
  if (!data) {
    if (error) return <Failure error={error} />;
    return (
      <div class="loading" role="status" aria-label="Loading">
        <span class="skeleton" />
        <span class="skeleton" />
        <span class="skeleton" />
      </div>
    );
  }
  return (
    <>
      {error && <Notice severity="warn">{`This view may be out of date: ${error.message}`}</Notice>}
      {data.warnings.map((warning) => (
        <Notice severity="warn">{warning}</Notice>
      ))}
      {children(data)}
    </>
  );
}
