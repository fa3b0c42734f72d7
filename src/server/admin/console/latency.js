// How long calls took, lately and by command, and the slow log.

import { ask } from "./api.js";
import { card, el, hint, table } from "./dom.js";
import { exact, keyText, micros } from "./format.js";

const ENTRIES_SHOWN_MAX = 128;
const WINDOWS = { "10s": "10 seconds", "1m": "minute", "5m": "5 minutes" };
const WAITS = { answer: "waiting for another core or node", send: "waiting to be sent" };

const time = (title, name) => [title, (it) => (it.calls ? micros(it[name]) : "–"), "number"];
const FIGURES = [
  ["Calls", (it) => exact(it.calls), "number"],
  time("Mean", "mean_us"),
  time("p50", "p50_us"),
  time("p99", "p99_us"),
  time("p99.9", "p999_us"),
  time("Longest", "max_us"),
];

const command = (it) => [it.command, el("span", { class: "hint" }, ` ${it.protocol}`)];

/** The largest part of a slow call's time. */
function cause(it) {
  const parts = [[it.turn_us, "in the event-loop iteration"], [it.queued_us, "in the queue"], [it.waited_us, WAITS[it.waited_for]]];
  const [longest, where] = parts.reduce((one, other) => (other[0] > one[0] ? other : one));
  return `${micros(longest)} ${where}`;
}

/** Of a long key the log has only the beginning. */
function key(it) {
  const isCut = it.key && it.key.replace(/%../g, "%").length < it.key_bytes;
  return el("span", { class: "key" }, keyText(it.key ?? ""), isCut && "…");
}

export function latency() {
  const windows = table([["The last", (it) => it.name], ...FIGURES], "");
  const commands = table([["Command", command], ...FIGURES], "No command has been called yet.");
  const summary = hint();
  const slow = table([
    ["When", (it) => new Date(1000 * it.time).toLocaleString([], { dateStyle: "short", timeStyle: "medium" })],
    ["Took", (it) => micros(it.us), "number"],
    ["Command", (it) => [it.calls > 1 && `${exact(it.calls)} × `, ...command(it)]],
    ["Key", key, "wrap"],
    ["Client", (it) => keyText(it.client_name ?? it.client ?? ""), "wrap"],
    ["Longest phase", cause],
  ], "No call was slow.");

  function sample(_, page) {
    windows.show(Object.entries(WINDOWS).map(([id, name]) => ({ ...page.windows[id], name })));
    commands.show(page.commands.toSorted((one, other) => other.calls - one.calls));
  }

  async function refresh() {
    const { threshold_us: least, slow_calls: calls, entries } = await ask("slowlog");
    summary.textContent = least < 0 ? "The slow log is disabled." : `The latest calls that took ${micros(least)} or more, of ${exact(calls)}.`;
    slow.show(entries.slice(0, ENTRIES_SHOWN_MAX));
  }

  const about = "Time from request arrival to reply. 99 % of the calls took no longer than p99.";
  const nodes = [
    card("All commands", about, windows.node),
    card("By command", "Since the start, or since the statistics were reset.", commands.node),
    card("Slow log", null, summary, slow.node),
  ];
  return { nodes, sample, refresh };
}
