/** Buttons that change something, their confirmation dialogs, and the messages that report the outcome. */
import { X, type LucideIcon } from "lucide-preact";
import type { ComponentChildren, JSX, TargetedSubmitEvent } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { asApiError, signals } from "../api";
import { valuesOf, withLabels, type Values } from "./form";
import { Notice, type Severity } from "./states";

interface Toast {
  severity: Severity;
  text: string;
  details: string[];
}

const TOAST_MS = 6_000;
const TOAST_COUNT_MAX = 4;

export function toast(severity: Severity, text: string, details: string[] = []): void {
  signals.dispatchEvent(new CustomEvent<Toast>("toast", { detail: { severity, text, details } }));
}

/** Reports a command's success, and the warnings of its response. */
export function done(text: string, { warnings }: { warnings: string[] }): void {
  toast("good", text);
  for (const warning of warnings) toast("warn", warning);
}

/** A success disappears by itself. A problem stays until it is dismissed. */
export function Toasts(): JSX.Element {
  const [toasts, setToasts] = useState<Toast[]>([]);
  const dismiss = (toast: Toast): void => setToasts((all) => all.filter((other) => other !== toast));
  useEffect(() => {
    const add = (event: Event): void => {
      const { detail } = event as CustomEvent<Toast>;
      setToasts((all) => [...all, detail].slice(-TOAST_COUNT_MAX));
      if (detail.severity === "good") setTimeout(() => dismiss(detail), TOAST_MS);
    };
    signals.addEventListener("toast", add);
    return () => signals.removeEventListener("toast", add);
  }, []);
  return (
    <section class="toasts" aria-label="Messages" aria-live="polite">
      {toasts.map((toast) => (
        <Notice severity={toast.severity}>
          {toast.text}
          <button class="quiet" aria-label="Dismiss" onClick={() => dismiss(toast)}>
            <X size={14} />
          </button>
          {toast.details.length > 0 && (
            <ul>
              {toast.details.map((detail) => (
                <li>{detail}</li>
              ))}
            </ul>
          )}
        </Notice>
      ))}
    </section>
  );
}

interface Question {
  title: string;
  /** The label of the confirming button. Without one, the dialog can only be closed. */
  confirm?: string;
  tone?: "primary" | "danger";
  body: ComponentChildren;
  run: (values: Values, form: HTMLFormElement) => unknown;
}

/** Opens a dialog. It belongs to the shell, so it outlives a button that polling removes, but not its page. */
export function ask(question: Question): void {
  signals.dispatchEvent(new CustomEvent<Question>("ask", { detail: question }));
}

export function Dialogs(): JSX.Element | null {
  const [question, setQuestion] = useState<Question>();
  useEffect(() => {
    const open = (event: Event): void => setQuestion((event as CustomEvent<Question>).detail);
    const close = (): void => setQuestion(undefined);
    signals.addEventListener("ask", open);
    addEventListener("hashchange", close);
    return () => {
      signals.removeEventListener("ask", open);
      removeEventListener("hashchange", close);
    };
  }, []);
  return question ? <Dialog {...question} onClose={() => setQuestion(undefined)} /> : null;
}

function Dialog({
  title,
  confirm,
  tone = "primary",
  body,
  run,
  onClose,
}: Question & { onClose: () => void }): JSX.Element {
  const [dialog, id] = [useRef<HTMLDialogElement>(null), useId()];
  const [[isBusy, error], setState] = useState<[boolean, string?]>([false]);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const submit = async (event: TargetedSubmitEvent<HTMLFormElement>): Promise<void> => {
    event.preventDefault();
    if (isBusy) return;
    const form = event.currentTarget;
    setState([true]);
    try {
      await run(valuesOf(form), form);
      dialog.current?.close();
    } catch (thrown) {
      const message = withLabels(asApiError(thrown).message, form);
      if (dialog.current?.open) setState([false, message]);
      else toast("bad", message);
    }
    signals.dispatchEvent(new Event("changed"));
  };
  return (
    <dialog ref={dialog} aria-labelledby={id} onClose={onClose}>
      <form onSubmit={(event) => void submit(event)}>
        <h2 id={id}>{title}</h2>
        {body}
        {error && <Notice severity="bad">{error}</Notice>}
        <footer>
          <button type="button" onClick={() => dialog.current?.close()}>
            Close
          </button>
          {confirm && (
            <button class={tone} aria-disabled={isBusy}>
              {isBusy && <span class="spinner" />}
              {confirm}
            </button>
          )}
        </footer>
      </form>
    </dialog>
  );
}

interface CommandProps {
  icon?: LucideIcon;
  tone?: "primary" | "danger";
  /** Makes the change, or calls `ask`. */
  run: () => unknown;
  children: ComponentChildren;
}

export function Command({ icon: Icon, tone, run, children }: CommandProps): JSX.Element {
  const [isBusy, setBusy] = useState(false);
  const click = async (): Promise<void> => {
    const running = isBusy ? undefined : run();
    if (!(running instanceof Promise)) return;
    setBusy(true);
    await running.catch((error: unknown) => toast("bad", asApiError(error).message));
    setBusy(false);
    signals.dispatchEvent(new Event("changed"));
  };
  return (
    <button class={`command ${tone ?? ""}`} aria-disabled={isBusy} onClick={() => void click()}>
      {isBusy ? <span class="spinner" /> : Icon && <Icon size={14} />}
      {children}
    </button>
  );
}
