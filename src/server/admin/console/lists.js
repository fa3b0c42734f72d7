// The views that are a table: memory, hot keys, clients and settings.

import { ask } from "./api.js";
import { card, el, empty, field, hint, meter, table, textInput, tiles } from "./dom.js";
import { bytes, count, exact, keyParameter, keyText, percent, span } from "./format.js";

const CLIENTS_SHOWN_MAX = 200;

/** The slab classes that have pages, from the names of `stats slabs` and `stats items`. */
function slabClasses({ slabs, items }) {
  const numbers = Object.keys(slabs).flatMap((name) => name.match(/^\d+(?=:chunk_size$)/) ?? []);
  const classes = numbers.map((number) => ({
    number,
    chunk: slabs[`${number}:chunk_size`],
    pages: slabs[`${number}:total_pages`],
    bytes: slabs[`${number}:total_chunks`] * slabs[`${number}:chunk_size`],
    used: slabs[`${number}:used_chunks`] / slabs[`${number}:total_chunks`],
    items: items[`items:${number}:number`] ?? 0,
    evicted: items[`items:${number}:evicted`] ?? 0,
  }));
  const largest = Math.max(...classes.map((it) => it.bytes));
  return classes.map((it) => ({ ...it, share: it.bytes / largest }));
}

export function memory() {
  const figures = tiles();
  const classes = table([
    ["Chunk size", (it) => bytes(it.chunk), "number"],
    ["Memory", (it) => bytes(it.bytes), "number"],
    ["", (it) => meter(it.share), "grow"],
    ["Chunks in use", (it) => percent(it.used), "number"],
    ["Items", (it) => exact(it.items), "number"],
    ["Evicted", (it) => exact(it.evicted), "number"],
    ["Pages", (it) => exact(it.pages), "number"],
    ["Class", (it) => it.number, "number"],
  ], "No item has been stored yet.");

  async function refresh() {
    const stats = await ask("stats?topics=general,slabs,items");
    const { general, slabs } = stats;
    const ofLimit = (part) => `${percent(part / general.limit_maxbytes)} of the limit`;
    figures.show([
      ["Limit", bytes(general.limit_maxbytes), `${exact(general.slab_global_page_pool)} pages are free`],
      ["Given to classes", bytes(slabs.total_malloced), ofLimit(slabs.total_malloced)],
      ["Items", bytes(general.bytes), ofLimit(general.bytes)],
      ["Index", bytes(general.hash_bytes), ofLimit(general.hash_bytes)],
    ]);
    classes.show(slabClasses(stats));
  }

  const about = "Memory is given out in pages. A class cuts its pages into chunks of one size, and an item takes the smallest that fits.";
  return { nodes: [figures.node, card("Memory by slab class", about, classes.node)], refresh };
}

/** A percent-encoded key; for a user, as a link to the key browser. */
function keyLink(who, key, database) {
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
  ], "No key is asked for often enough to count as hot.");
  const [here, everywhere] = [list(), list()];
  const withShares = (keys) => keys.map((it) => ({ ...it, share: it.per_second / keys[0].per_second }));

  async function refresh() {
    const page = await ask("hotkeys");
    here.show(withShares(page.keys));
    everywhere.show(withShares(page.cluster_keys));
  }

  const nodes = [card("Hot keys", "What clients of this node ask for most, estimated from samples.", here.node)];
  if (who.node_id !== null) nodes.push(card("Hot keys of the cluster", "Through all nodes together.", everywhere.node));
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

  const about = "Name, user, library and last command are shown for clients of Redis' protocol.";
  return { nodes: [card("Clients", about, field("Filter", filter), list.node, summary)], refresh };
}

export function settings() {
  let all = [];
  let shown = "";
  const list = el("dl");
  const filter = textInput({ type: "search", oninput: show });
  const row = ({ name, value, meaning, flags }) =>
    el("div", { class: "setting" },
      el("dt", {}, name),
      el("dd", {}, value),
      el("dd", { class: "hint" }, el("div", {}, meaning), flags.map((flag) => el("code", {}, flag))));

  function show() {
    const isWanted = (it) => Object.values(it).join(" ").toLowerCase().includes(filter.value.toLowerCase());
    const wanted = all.filter(isWanted);
    // What has not changed is left alone, so that it can be selected and copied.
    if (JSON.stringify(wanted) === shown) return;
    shown = JSON.stringify(wanted);
    list.replaceChildren(...(wanted.length ? wanted.map(row) : [empty("No such setting.")]));
  }

  async function refresh() {
    all = (await ask("config")).settings;
    show();
  }

  const about = "What this node runs with, and the flags that change it.";
  return { nodes: [card("Settings", about, field("Filter", filter), list)], refresh, isStatic: true };
}
