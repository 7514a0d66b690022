/** The frame of a page, and the containers in it. */
import type { ComponentChildren, JSX } from "preact";
import { useEffect } from "preact/hooks";
import { link } from "../router";

interface Parent {
  children?: ComponentChildren;
}

interface PageProps extends Parent {
  title: string;
  /** The label and path of each view above this one. */
  trail?: [string, string][];
  badge?: ComponentChildren;
  about?: ComponentChildren;
  actions?: ComponentChildren;
}

export function Page({ title, trail, badge, about, actions, children }: PageProps): JSX.Element {
  useEffect(() => {
    document.title = `${title} · ArqonBus`;
  }, [title]);
  return (
    <>
      <header class="page-header">
        <div class="page-title">
          {trail && (
            <nav class="trail" aria-label="Breadcrumbs">
              {trail.map(([label, path]) => (
                <a href={link(path)}>{label}</a>
              ))}
            </nav>
          )}
          <div class="row">
            <h1>{title}</h1>
            {badge}
          </div>
          {about && <p class="muted">{about}</p>}
        </div>
        <div class="row">{actions}</div>
      </header>
      {children}
    </>
  );
}

interface CardProps extends Parent {
  title?: ComponentChildren;
  aside?: ComponentChildren;
  /** Lets a table reach the card's edges. */
  flush?: boolean;
}

export function Card({ title, aside, flush, children }: CardProps): JSX.Element {
  return (
    <section class="card">
      {title && (
        <header>
          <h2>{title}</h2>
          <div class="row">{aside}</div>
        </header>
      )}
      {flush ? children : <div class="card-body">{children}</div>}
    </section>
  );
}

interface TabsProps {
  label: string;
  selected: string;
  /** The value and label of each. */
  tabs: [string, ComponentChildren][];
  href: (value: string) => string;
  kind?: "tabs" | "segments";
}

export function Tabs({ label, selected, tabs, href, kind = "tabs" }: TabsProps): JSX.Element {
  return (
    <nav class={kind} aria-label={label}>
      {tabs.map(([value, text]) => (
        <a href={href(value)} aria-current={value === selected ? "true" : undefined}>
          {text}
        </a>
      ))}
    </nav>
  );
}

/** Labelled values. Those without a value are left out. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> }): JSX.Element {
  return (
    <dl class="facts">
      {Object.entries(facts).map(
        ([label, value]) =>
          (value || value === 0) && (
            <div key={label}>
              <dt>{label}</dt>
              <dd>{value}</dd>
            </div>
          ),
      )}
    </dl>
  );
}

interface StatProps {
  label: string;
  value?: string;
  note?: string;
  tone?: string | false;
  href: string;
}

export function Stat({ label, value, note, tone, href }: StatProps): JSX.Element {
  return (
    <a class="card stat" href={href}>
      <span class="muted">{label}</span>
      <strong class={value === undefined ? "skeleton" : tone ? `text-${tone}` : ""}>{value}</strong>
      <span class="muted small">{note ?? "\u00a0"}</span>
    </a>
  );
}
