// The frame of the console: the login, the tabs, and the loop that keeps the views fresh.
//
// A view is a function of who has logged in. It returns its `nodes`, and may have `sample(stats, latency)`, which
// gets every reading of these pages; `refresh()`, called each second while it is shown, or once if it `isStatic`; and
// `enter(query)`, called when it is opened. `recall(samples)` gets the node's history before the first reading.

import { Refusal, ask, forgetPassword, usePassword } from "./api.js";
import { cluster } from "./cluster.js";
import { badge, el } from "./dom.js";
import { keys } from "./keys.js";
import { latency } from "./latency.js";
import { clients, hotKeys, settings } from "./lists.js";
import { bigKeys, memory } from "./memory.js";
import { overview } from "./overview.js";
import { rates } from "./rates.js";

const PERIOD_MS = 1000;
const VIEWS = [
  ["overview", "Overview", overview],
  ["latency", "Latency", latency],
  ["rates", "Hits and errors", rates],
  ["memory", "Memory", memory],
  ["bigkeys", "Big keys", bigKeys],
  ["hotkeys", "Hot keys", hotKeys],
  ["clients", "Clients", clients],
  ["cluster", "Cluster", cluster],
  ["keys", "Keys", keys],
  ["settings", "Settings", settings],
];

const LOOKS = { healthy: "good", degraded: "bad", unavailable: "bad" };

const byId = (id) => document.getElementById(id);
const form = byId("login");
const pause = () => new Promise((resolve) => setTimeout(resolve, PERIOD_MS));
/** Who has logged in, the views and which is shown; null while the login is asked for. */
let session = null;

/** Changes a text only if it differs: screen readers announce each change of an alert. */
function say(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

function begin(who, hasPassword) {
  const views = VIEWS.map(([id, title, create]) => {
    const view = create(who);
    const problem = el("p", { class: "note bad", role: "alert" });
    const node = el("div", { class: "stack" }, problem, view.nodes);
    return { ...view, id, problem, node, tab: el("a", { href: `#${id}` }, title) };
  });
  session = { who, views, shown: null, isPaused: false };
  form.hidden = true;
  form.reset();
  byId("tabs").replaceChildren(...views.map((view) => view.tab));
  byId("views").replaceChildren(...views.map((view) => view.node));
  byId("user").textContent = who.user ?? "";
  byId("logout").hidden = !hasPassword;
  byId("pause").hidden = false;
  byId("pause").textContent = "Pause";
  route();
  if (hasPassword) session.shown.tab.focus();
  poll(session);
}

/** Forgets the password and all that was shown, and asks for a login. */
function end(why) {
  session = null;
  forgetPassword();
  for (const id of ["tabs", "views", "node", "user", "trouble", "state"]) byId(id).replaceChildren();
  showWarnings([]);
  byId("logout").hidden = byId("pause").hidden = true;
  byId("refusal").textContent = why;
  form.hidden = false;
  form.elements.password.value = "";
  form.elements[form.elements.user.value ? "password" : "user"].focus();
}

function route() {
  if (!session) return;
  const [id, query = ""] = location.hash.slice(1).split("?");
  const shown = session.views.find((view) => view.id === id) ?? session.views[0];
  for (const view of session.views) {
    view.node.hidden = view !== shown;
    view.tab.ariaCurrent = view === shown ? "page" : null;
  }
  session.shown = shown;
  shown.isRefused = false;
  shown.enter?.(query);
  refresh(shown);
}

async function refresh(view) {
  try {
    await view.refresh?.();
    say(view.problem, "");
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    // Each refusal is audited, so it is not asked for again every second.
    view.isRefused = error.status === 403;
    if (error.status !== 0) say(view.problem, error.message);
  }
}

function showNode(who, state, trouble) {
  byId("node").replaceChildren(state, `${who.node_id ?? location.host} · version ${who.version}`);
  byId("views").classList.toggle("stale", trouble !== "");
  say(byId("trouble"), trouble);
}

/** Shows the server's judgement on every tab: in the header, and as a banner unless all is well. */
function showStatus(who, { state, summary, warnings }) {
  const [look, isHealthy] = [LOOKS[state] ?? "warn", state === "healthy"];
  showNode(who, badge(isHealthy ? summary : state, look), "");
  byId("state").className = `note ${look}`;
  say(byId("state"), isHealthy ? "" : summary);
  showWarnings(warnings.map((warning) => warning.text));
}

function showWarnings(texts) {
  const list = byId("warnings").querySelector("ul");
  byId("warnings").hidden = texts.length === 0;
  // A text that is replaced every second could not be selected.
  if (list.textContent !== texts.join("")) list.replaceChildren(...texts.map((text) => el("li", {}, text)));
}

async function read(own) {
  if (!own.hasHistory) {
    const { samples } = await ask("history");
    if (own !== session) return;
    own.views.forEach((view) => view.recall?.(samples));
    own.hasHistory = true;
  }
  const stats = await ask("stats?topics=general,cores");
  if (own !== session) return;
  const times = await ask("latency");
  if (own !== session) return;
  const status = await ask("cluster/status");
  if (own !== session) return;
  showStatus(own.who, status);
  own.views.forEach((view) => view.sample?.(stats, times));
  if (!own.shown.isStatic && !own.shown.isRefused) await refresh(own.shown);
}

/** One reading after the other, never two at once, and none while nobody looks. */
async function poll(own) {
  for (; own === session; await pause()) {
    if (document.hidden || own.isPaused) continue;
    try {
      await read(own);
    } catch (error) {
      if (own !== session) return;
      if (error.status === 401 || error.status === 403) return end(`You have been logged out. ${error.message}`);
      say(byId("state"), "");
      showNode(own.who, badge("not responding", "bad"), `${error.message} These figures are stale; retrying.`);
    }
  }
}

async function logIn(event) {
  event.preventDefault();
  const button = form.querySelector("button");
  usePassword(form.elements.user.value, form.elements.password.value);
  byId("refusal").textContent = "";
  button.disabled = true;
  await ask("whoami").then((who) => begin(who, true), (refusal) => end(refusal.message));
  button.disabled = false;
}

/** Follows the system until the button is pressed. */
function offerThemes() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const root = document.documentElement.dataset;
  const isDark = () => (root.theme ? root.theme === "dark" : system.matches);
  const label = () => say(byId("theme"), isDark() ? "Light" : "Dark");
  byId("theme").addEventListener("click", () => {
    root.theme = isDark() ? "light" : "dark";
    label();
  });
  system.addEventListener("change", label);
  label();
}

offerThemes();
form.addEventListener("submit", logIn);
addEventListener("hashchange", route);
byId("logout").addEventListener("click", () => end(""));
byId("pause").addEventListener("click", () => {
  session.isPaused = !session.isPaused;
  byId("pause").textContent = session.isPaused ? "Resume" : "Pause";
});
byId("unencrypted").hidden = isSecureContext;
// A node without users, or a certificate, needs no password.
ask("whoami").then((who) => begin(who, false), (refusal) => end(refusal.status === 401 ? "" : refusal.message));
