import type { JSX, TargetedSubmitEvent } from "preact";
import { useEffect, useState } from "preact/hooks";
import { asApiError, post } from "../api";
import { valuesOf } from "../components/form";
import { Notice } from "../components/states";
import { reloadAllTabs } from "../session";

export function Login({ reason }: { reason: string }): JSX.Element {
  const [error, setError] = useState(reason);
  useEffect(() => {
    document.title = "Sign in · ArqonBus";
  }, []);
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    // People copy the whole line that `arqon up` prints, or a header.
    const token = valuesOf(event.currentTarget)
      .token?.replace(/^.*(?:ARQON\w*_TOKEN=|Bearer )/i, "")
      .replace(/["'\s]/g, "");
    post("/session", { token }).then(reloadAllTabs, (thrown: unknown) => setError(asApiError(thrown).message));
  };
  return (
    <main class="centered">
      <form class="card card-body stack login" onSubmit={submit}>
        <h1 class="brand">
          <img src="icon.svg" alt="" />
          Sign in to ArqonBus
        </h1>
        <label class="field">
          Access token
          <input name="token" type="password" required autocomplete="off" autofocus />
        </label>
        {error && <Notice severity="bad">{error}</Notice>}
        <button class="primary">Sign in</button>
        <p class="muted small">
          <code>arqon up</code> prints a token, and <code>arqon token</code> creates one. The console can do only what
          the token allows.
        </p>
      </form>
    </main>
  );
}
