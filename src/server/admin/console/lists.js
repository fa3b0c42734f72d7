// The views that are a table: hot keys, clients and settings.

import { ask } from "./api.js";
import { badge, card, el, empty, field, hint, meter, table, textInput } from "./dom.js";
import { bytes, count, exact, keyParameter, keyText, span } from "./format.js";

const CLIENTS_SHOWN_MAX = 200;

/** A percent-encoded key; for a user, as a link to the key browser. */
export function keyLink(who, key, database) {
  const text = keyText(key);
  const href = `#keys?db=${database}&key=${keyParameter(text)}`;
  return who.user === null ? el("span", { class: "key" }, text) : el("a", { class: "key", href }, text);
}

export function hotKeys(who) {
  const list = () => table([
    ["Key", (it) => keyLink(who, it.key, it.database), "wrap"],
    ["Per second", (it) => count(it.per_second), "number"],
    ["", (it) => meter(it.share), "grow"],
    ["Database", (it) => it.database, "number"],
  ], "No key is requested often enough to count as hot.");
  const [here, everywhere] = [list(), list()];
  const withShares = (keys) => keys.map((it) => ({ ...it, share: it.per_second / keys[0].per_second }));

  async function refresh() {
    const page = await ask("hotkeys");
    here.show(withShares(page.keys));
    everywhere.show(withShares(page.cluster_keys));
  }

  const nodes = [card("Hot keys", "The keys that this node's clients request most, estimated from samples.", here.node)];
  if (who.node_id !== null) nodes.push(card("Hot keys of the cluster", "Summed across all nodes.", everywhere.node));
  return { nodes: [el("div", { class: "plots" }, nodes)], refresh };
}

export function clients() {
  let page = { connections: 0, clients: [] };
  const summary = hint();
  const filter = textInput({ type: "search", oninput: show });
  const library = (it) => `${it["lib-name"] ?? ""} ${it["lib-ver"] ?? ""}`;
  const list = table([
    ["Address", (it) => (it.flags.includes("U") ? "unix socket" : it.addr)],
    ["Name", (it) => it.name, "wrap"],
    ["User", (it) => it.user],
    ["Library", library],
    ["Last command", (it) => (it.cmd === "null" ? "" : it.cmd)],
    ["Connected", (it) => span(it.age), "number"],
    ["Idle", (it) => span(it.idle), "number"],
    ["Memory", (it) => bytes(it["tot-mem"]), "number"],
  ], "No client.");

  function show() {
    const isWanted = (it) => [it.addr, it.name, it.user, library(it), it.cmd].join(" ").includes(filter.value);
    const shown = page.clients.filter(isWanted).slice(0, CLIENTS_SHOWN_MAX);
    const part = page.clients.length < page.connections ? ` The filter searches ${exact(page.clients.length)} of them.` : "";
    summary.textContent = `${exact(shown.length)} of ${exact(page.connections)} connections are shown.${part}`;
    list.show(shown);
  }

  async function refresh() {
    page = await ask("clients");
    show();
  }

  const about = "Name, user, library and last command are shown for Redis clients.";
  return { nodes: [card("Clients", about, field("Filter", filter), list.node, summary)], refresh };
}

export function settings() {
  let all = [];
  let shown = "";
  const list = el("dl");
  const filter = textInput({ type: "search", oninput: show });
  const row = ({ name, value, meaning, flags, live, live_values }) =>
    el("div", { class: "setting" },
      el("dt", {}, name),
      el("dd", {}, value, live ? [" ", badge("live", "good")] : []),
      el("dd", { class: "hint" }, el("div", {}, meaning), flags.map((flag) => el("code", { class: flag.slice(2) in live_values ? "live" : "" }, flag))));

  function show() {
    const words = (it) => [it.name, it.value, it.meaning, ...it.flags, it.live ? "live" : ""].join(" ");
    const wanted = all.filter((it) => words(it).toLowerCase().includes(filter.value.toLowerCase()));
    // What has not changed is left alone, so that it can be selected and copied.
    if (JSON.stringify(wanted) === shown) return;
    shown = JSON.stringify(wanted);
    list.replaceChildren(...(wanted.length ? wanted.map(row) : [empty("No such setting.")]));
  }

  async function refresh() {
    all = (await ask("config")).settings;
    show();
  }

  const about = "This node's settings and their flags. Live settings, whose flags are bold, can change without a restart.";
  return { nodes: [card("Settings", about, field("Filter", filter), list)], refresh, isStatic: true };
}
