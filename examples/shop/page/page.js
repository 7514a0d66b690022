import { httpClient } from "./arqonbus.js";

const element = (id) => document.getElementById(id);
const getToken = () => element("token").value;
const api = () => httpClient({ url: element("url").value, getToken });

/** Handles an event and shows any error. The next event aborts the signal of the one before. */
function on(target, type, handle) {
  let running;
  target.addEventListener(type, (event) => {
    event.preventDefault();
    running?.abort();
    const { signal } = (running = new AbortController());
    element("problem").textContent = "";
    handle(target, signal).catch((error) => {
      if (!signal.aborted) element("problem").textContent = error.message;
    });
  });
}

/** Submits a job, and returns its reference. */
async function submit(task, parameters) {
  const response = await fetch(new URL(`api/v1/queues/${task}.jobs/jobs`, element("url").value), {
    method: "POST",
    headers: { authorization: `Bearer ${getToken()}` },
    body: JSON.stringify(parameters),
  });
  const { position, message } = await response.json();
  if (!response.ok) throw new Error(message);
  return position;
}

async function showQuestions(signal) {
  const rows = [];
  for await (const { job, input } of api().questions("approve.jobs", { signal })) {
    const { refund } = input.json();
    const row = element("question").content.firstElementChild.cloneNode(true);
    const label = `${refund.euros} euros for ${refund.customer}`;
    row.querySelector("span").textContent = label;
    for (const button of row.querySelectorAll("button")) {
      on(button, "click", async () => {
        const isApproved = button.value === "true";
        const subject = await api().answer(job, isApproved);
        row.textContent = `${label}: ${isApproved ? "approved" : "declined"} by ${subject}`;
      });
    }
    rows.push(row);
  }
  element("questions").replaceChildren(...rows);
}

on(element("chat"), "submit", async (form, signal) => {
  const [reply, status] = [element("reply"), element("reply-status")];
  const begin = (text) => {
    reply.replaceChildren();
    status.textContent = text;
  };
  begin("Writing…");
  const job = await submit("reply", { message: form.elements.message.value });
  for await (const token of api().items(job, { signal, onRestart: () => begin("Starting over…") })) reply.append(token);
  status.textContent = "Done";
});

on(element("refund"), "submit", async (form, signal) => {
  const status = element("refund-status");
  const refund = { customer: form.elements.customer.value, euros: form.elements.euros.valueAsNumber };
  const job = await submit("review", { refund });
  status.textContent = "In review";
  for await (const event of api().events(job, { signal })) {
    if (event.kind === "job" && event.job !== job) await showQuestions(signal);
    if (event.kind === "end") status.textContent = event.state === "succeeded" ? event.result.json() : event.state;
  }
});

on(element("refresh"), "click", (_, signal) => showQuestions(signal));
