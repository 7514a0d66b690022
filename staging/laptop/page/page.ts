/** Connects to the Shield, and plays each recorded or uploaded sound. */
import { connect, type Client, type Status } from "arqonbus";
import { play } from "./circuit.js";
import { prepare, record, SECONDS_MAX } from "./sound.js";
import { CaptureView, clear, find, say, showFeatures } from "./view.js";

const recordButton = find("#record") as HTMLButtonElement;
const uploadButton = find("#upload") as HTMLButtonElement;
const fileInput = find("#file") as HTMLInputElement;
let stopRecording: (() => void) | undefined;

async function start(): Promise<void> {
  if (location.hash) sessionStorage.setItem("key", location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
  const headers = { authorization: `Bearer ${sessionStorage.getItem("key") ?? ""}` };
  const response = await fetch("session", { headers });
  if (!response.ok) throw new Error("This link has no valid key. Open the whole link that staging/run printed.");
  const { shield, token } = (await response.json()) as { shield: string; token: string };
  const client = connect({ url: shield, getToken: () => token, onStatus: showStatus });

  recordButton.onclick = () => {
    if (stopRecording) stopRecording();
    else void run(client, recordUntilClick);
  };
  uploadButton.onclick = () => {
    fileInput.click();
  };
  fileInput.onchange = () => {
    const file = fileInput.files?.[0];
    // Otherwise, choosing the same file again would be no change.
    fileInput.value = "";
    if (file) void run(client, () => file);
  };
  setBusy(false);
}

async function run(client: Client, source: () => File | Promise<File>): Promise<void> {
  setBusy(true);
  clear();
  say("#progress", "Preparing…");
  try {
    const file = await source();
    const { wav, seconds, changes } = await prepare(file);
    say("#source", `${file.name}: ${[`${seconds.toFixed(1)} s`, ...changes].join(", ")}.`);
    showFeatures(await play(client, wav, new CaptureView(seconds)));
    say("#progress", "Done. Try another sound.");
  } catch (error) {
    showProblem(error);
  } finally {
    setBusy(false);
  }
}

async function recordUntilClick(): Promise<File> {
  try {
    return await record(() => {
      say("#progress", `Recording for up to ${SECONDS_MAX} seconds…`);
      return new Promise(setRecording);
    });
  } finally {
    setRecording(undefined);
  }
}

function setRecording(stop: (() => void) | undefined): void {
  stopRecording = stop;
  recordButton.disabled = !stop;
  recordButton.textContent = stop ? "Stop" : "Record";
  recordButton.ariaPressed = String(Boolean(stop));
}

function setBusy(isBusy: boolean): void {
  recordButton.disabled = uploadButton.disabled = isBusy;
}

function showStatus({ state, error }: Status): void {
  const waiting = "Reconnecting. Is staging/run still running?";
  find("#status").dataset.state = state;
  say("#status", { connecting: "Connecting", open: "Connected", waiting, closed: "Not connected" }[state]);
  if (state === "closed" && error) showProblem(error);
}

function showProblem(error: unknown): void {
  say("#progress", "");
  say("#problem", error instanceof Error ? error.message : String(error));
}

// Pasting the link into this tab changes only the fragment.
addEventListener("hashchange", () => {
  location.reload();
});
start().catch(showProblem);
