import { render, type JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { asApiError, post, signals } from "./api";
import { Loaded } from "./components/states";
import { topicClasses } from "./components/values";
import { Login } from "./pages/login";
import { useGet } from "./polling";
import { current } from "./router";
import { reloadOtherTabs, SessionContext } from "./session";
import { applyTheme, Shell } from "./shell";
import "./styles/base.css";
import "./styles/components.css";
import "./styles/pages.css";

function SignedIn(): JSX.Element {
  const session = useGet("/session", {}, 60_000);
  const listed = useGet("/topics", session.data ? {} : null, 60_000);
  listed.data?.topics.forEach((row) => topicClasses.set(row.topic, row.class));
  if (!session.data)
    return (
      <main class="centered">
        <Loaded from={session}>{() => null}</Loaded>
      </main>
    );
  return (
    <SessionContext.Provider value={session.data}>
      <Shell />
    </SessionContext.Provider>
  );
}

function App({ linkProblem }: { linkProblem?: string }): JSX.Element {
  // Why the viewer must sign in. It is empty if they never had a token.
  const [reason, setReason] = useState<string>();
  useEffect(() => {
    const signOut = (event: Event): void => {
      const { code, message } = (event as CustomEvent<{ code: string; message: string }>).detail;
      setReason(linkProblem ?? (code === "TOKEN_MISSING" ? "" : message));
    };
    signals.addEventListener("signed-out", signOut);
    return () => signals.removeEventListener("signed-out", signOut);
  }, []);
  return reason === undefined ? <SignedIn /> : <Login reason={reason} />;
}

/** Redeems the code of a login link, and returns why that failed. */
async function followLoginLink(): Promise<string | undefined> {
  const { segments, query } = current();
  if (segments[0] !== "login") return undefined;
  history.replaceState(null, "", "#/");
  return (
    query.code &&
    post("/session", { code: query.code }).then(
      () => {
        reloadOtherTabs();
        return undefined;
      },
      (error: unknown) => asApiError(error).message,
    )
  );
}

applyTheme();
// A link that is opened in a tab that already shows the console changes only the fragment.
addEventListener("hashchange", () => current().segments[0] === "login" && location.reload());
render(<App linkProblem={await followLoginLink()} />, document.body);
