// A page that publishes and plots a series of numbers, and submits jobs. Each writer numbers its events, so that a lost
// one shows.
import { connect } from "../dist/arqonbus.js";

const NUMBERS = "demo.numbers";
const JOBS = "demo.jobs";
const SHOWN_MS = 30_000;
const SEND_MS = 200;
const COLOURS = ["#6366f1", "#f59e0b", "#10b981", "#ec4899", "#0ea5e9"];

const find = (selector) => document.querySelector(selector);
const me = `page-${Math.random().toString(36).slice(2, 8)}`;
let client;

// The URL fragment is never sent to a server.
const given = new URLSearchParams(location.hash.slice(1));
const access = find("#access");
const [url, token] = [access.elements.url, access.elements.token];
url.value = given.get("url") ?? sessionStorage.url ?? "ws://127.0.0.1:7710";
token.value = given.get("token") ?? sessionStorage.token ?? "";
history.replaceState(null, "", location.pathname);
if (token.value) start();
else access.hidden = false;

access.addEventListener("submit", (event) => {
  event.preventDefault();
  start();
});

function start() {
  [sessionStorage.url, sessionStorage.token] = [url.value, token.value];
  access.hidden = true;
  try {
    client = connect({
      url: url.value,
      getToken: () => token.value,
      onStatus: show,
    });
    follow();
  } catch (error) {
    showLogin(error);
  }
}

function show({ state, error }) {
  const words = { connecting: "Connecting", open: "Connected", waiting: "Reconnecting", closed: "Not connected" };
  const status = find("#status");
  status.dataset.state = state;
  status.textContent = error && state !== "closed" ? `${words[state]}: ${error.message}` : words[state];
  if (state === "closed" && error) showLogin(error);
}

function showLogin(error) {
  access.hidden = false;
  showError("#refusal", error);
}

function showError(selector, error) {
  const hint = error.code === "TARGET_NOT_FOUND" ? `. Create it with: arqon topic create ${error.field}` : "";
  find(selector).textContent = error.message + hint;
}

// Numbers from all writers, including this page.
const writers = new Map();

function follow() {
  find("#refusal").textContent = "";
  read().catch((error) => {
    showError("#numbers-problem", error);
    // Retry, because the topic may be created later.
    if (error.code === "TARGET_NOT_FOUND") setTimeout(follow, 2_000);
  });
}

async function read() {
  const events = client.subscribe({ topic: NUMBERS, from: "latest" });
  await events.started;
  find("#numbers-problem").textContent = "";
  for await (const event of events) {
    const { writer, count, value } = event.json();
    const known = writers.get(writer) ?? { next: count, points: [], ...newLine(writer) };
    writers.set(writer, known);
    add("#received", 1);
    if (count < known.next) add("#twice", 1);
    else add("#lost", count - known.next);
    known.next = Math.max(known.next, count + 1);
    known.points.push([event.timeMs, value]);
    known.latest.value = value.toFixed(1);
    find("#empty").hidden = true;
  }
}

function add(selector, count) {
  if (count > 0) find(selector).value = Number(find(selector).value) + count;
}

function newLine(writer) {
  const colour = COLOURS[writers.size % COLOURS.length];
  const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
  path.setAttribute("stroke", colour);
  find("svg").append(path);
  const [item, name, latest] = ["li", "span", "output"].map((tag) => document.createElement(tag));
  item.style.setProperty("--writer", colour);
  name.textContent = `${writer === me ? "this page" : writer} `;
  item.append(name, latest);
  find("#writers").append(item);
  return { path, latest };
}

let clock;

// The chart follows the bus's clock, which may differ from ours.
function draw() {
  const latest = Math.max(...[...writers.values()].map(({ points }) => points.at(-1)?.[0] ?? 0));
  if (latest > (clock?.latest ?? 0))
    clock = { latest, ahead: Math.max(clock?.ahead ?? -Infinity, latest - Date.now()) };
  const now = Date.now() + (clock?.ahead ?? 0);
  for (const known of writers.values()) {
    const first = known.points.findIndex(([time]) => time >= now - SHOWN_MS);
    known.points.splice(0, first < 0 ? known.points.length : Math.max(first - 1, 0));
    const places = known.points.map(([time, value]) => {
      const x = 600 - ((now - time) / SHOWN_MS) * 600;
      return `${x.toFixed(1)} ${(210 - value * 2).toFixed(1)}`;
    });
    known.path.setAttribute("d", places.length > 0 ? `M${places.join("L")}` : "");
  }
  requestAnimationFrame(draw);
}

draw();

let sending;
let sent = 0;
let value = 50;

find("#send").addEventListener("click", ({ currentTarget: button }) => {
  if (sending) sending = clearInterval(sending);
  else sending = setInterval(send, SEND_MS);
  button.setAttribute("aria-pressed", String(Boolean(sending)));
  button.textContent = sending ? "Stop" : "Send some";
});

function send() {
  value = Math.min(95, Math.max(5, value + (Math.random() - 0.5) * 16));
  const number = { writer: me, count: sent++, value: Math.round(value * 10) / 10 };
  client.publish(NUMBERS, number, { key: me }).catch((error) => showError("#numbers-problem", error));
}

find("#job").addEventListener("submit", async (event) => {
  event.preventDefault();
  const text = event.target.elements.text;
  const [item, state, result] = ["li", "span", "strong"].map((name) => document.createElement(name));
  item.append(state, result);
  state.textContent = `${text.value}: waiting for a worker`;
  find("#jobs").prepend(item);
  const job = text.value;
  text.value = "";
  try {
    const done = await client.submit(JOBS, job);
    [item.dataset.state, state.textContent, result.textContent] = ["done", job, done.text()];
  } catch (error) {
    [item.dataset.state, state.textContent] = ["failed", job];
    showError("#jobs li strong", error);
    result.textContent = error.message;
  }
});
