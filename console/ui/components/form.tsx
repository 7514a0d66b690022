/** Form fields. They are uncontrolled, so polling never disturbs what a user is typing. */
import { Search } from "lucide-preact";
import type { ComponentChildren, JSX, TargetedSubmitEvent } from "preact";
import { useId } from "preact/hooks";
import { current, go, linkWith, replaceQuery } from "../router";

export type Values = Record<string, string | undefined>;

export function valuesOf(form: HTMLFormElement): Values {
  return Object.fromEntries(
    [...new FormData(form)].flatMap(([name, value]) => (typeof value === "string" ? [[name, value]] : [])),
  );
}

/** The names in a text field. */
export function listOf(text = ""): string[] | undefined {
  return text.match(/[^\s,]+/g) ?? undefined;
}

/** Replaces the parameters that an error of the API names with the labels of their fields. */
export function withLabels(message: string, form: HTMLFormElement): string {
  return message.replace(/^\w+(?=: )|`\w+`/g, (name) => {
    const field = form.querySelector<HTMLInputElement>(`[name="${name.replaceAll("`", "")}"]`);
    const label = field?.labels?.[0]?.textContent;
    return label ? `“${label}”` : name;
  });
}

interface FieldProps {
  name: string;
  label: string;
  value?: string;
  placeholder?: string;
  hint?: ComponentChildren;
  required?: boolean;
  /** Suggestions for a text field. */
  suggestions?: string[];
  /** The value and label of each choice of a select. */
  options?: [string, string][];
  rows?: number;
  wide?: boolean;
  onChange?: (value: string) => void;
}

export function Field({
  name,
  label,
  value,
  placeholder,
  hint,
  required,
  suggestions,
  options,
  rows,
  wide,
  onChange,
}: FieldProps): JSX.Element {
  const id = useId();
  const common = { id, name, required, "aria-describedby": hint ? `${id}-hint` : undefined };
  const text = { ...common, placeholder, defaultValue: value, spellcheck: false, autocomplete: "off" };
  return (
    <div
      class={wide ? "field wide" : "field"}
      onChange={(event) => onChange?.((event.target as HTMLInputElement).value)}
    >
      <label for={id}>{label}</label>
      {options ? (
        <select {...common} defaultValue={value}>
          {options.map(([option, text]) => (
            <option key={option} value={option}>
              {text}
            </option>
          ))}
        </select>
      ) : rows ? (
        <textarea {...text} rows={rows} />
      ) : (
        <input {...text} type="text" list={suggestions && `${id}-list`} />
      )}
      {suggestions && (
        <datalist id={`${id}-list`}>
          {suggestions.map((item) => (
            <option value={item} />
          ))}
        </datalist>
      )}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

export function Checkbox({
  name,
  value,
  checked,
  required,
  children,
}: {
  name: string;
  value?: string;
  required?: boolean;
  checked?: boolean;
  children: ComponentChildren;
}): JSX.Element {
  return (
    <label class="checkbox">
      <input type="checkbox" name={name} value={value ?? "on"} defaultChecked={checked} required={required} />
      <span>{children}</span>
    </label>
  );
}

/** Applies what is typed into the view's filters but not yet submitted, and returns all their values. */
export function applyFilters(): Values {
  const form = document.querySelector<HTMLFormElement>("form.filters");
  form?.requestSubmit();
  return form ? valuesOf(form) : {};
}

/** A row of fields whose values are the parameters of the current view. */
export function Filters({ fields }: { fields: Omit<FieldProps, "value">[] }): JSX.Element {
  const { query } = current();
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    go(linkWith(valuesOf(event.currentTarget)));
  };
  // Follows the address after Back or Clear, without replacing the focused field.
  const follow = (form: HTMLFormElement | null): void => {
    if (!form || form.dataset.address === location.hash) return;
    form.dataset.address = location.hash;
    for (const { name, options } of fields)
      (form.elements.namedItem(name) as HTMLInputElement).value = query[name] ?? options?.[0]?.[0] ?? "";
  };
  return (
    <form
      class="filters"
      ref={follow}
      onSubmit={submit}
      onChange={(event) => event.target instanceof HTMLSelectElement && event.currentTarget.requestSubmit()}
    >
      {fields.map((field) => (
        <Field key={field.name} {...field} />
      ))}
      <button>
        <Search size={14} />
        Search
      </button>
      {fields.some(({ name }) => query[name]) && (
        <a href={linkWith(Object.fromEntries(fields.map(({ name }) => [name, undefined])))}>Clear</a>
      )}
    </form>
  );
}

/** Narrows a list that is already loaded, as the user types. Its value is the parameter `name`. */
export function NameFilter({ label }: { label: string }): JSX.Element {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      defaultValue={current().query.name}
      onInput={(event) => replaceQuery({ name: event.currentTarget.value })}
    />
  );
}

export function matchesName(name: string): boolean {
  return name.toLowerCase().includes(current().query.name?.trim().toLowerCase() ?? "");
}
