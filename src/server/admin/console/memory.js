// Where the memory is: by use, type and slab class; and, from a walk over the keys, by key and prefix.

import { ask } from "./api.js";
import { card, el, hint, meter, table, tiles } from "./dom.js";
import { bytes, exact, keyText, percent, span } from "./format.js";
import { keyLink } from "./lists.js";

const TYPES = { string: "Strings", list: "Lists", set: "Sets", hash: "Hashes", zset: "Sorted sets", stream: "Streams", "ReJSON-RL": "JSON documents", "MBbloom--": "Bloom filters" };
const COLLECTIONS = ["list", "set", "hash", "zset", "stream"];
const PARTS = {
  item_bytes: "Items",
  slack_bytes: "Slack in chunks",
  free_chunk_bytes: "Free chunks",
  index_bytes: "Index",
  unassigned_bytes: "Free pages",
};

const SIZE = [["Memory", (it) => bytes(it.bytes), "number"], ["", (it) => meter(it.share), "grow"]];
const ITEMS = ["Items", (it) => exact(it.items), "number"];

/** Rows with their share of `whole` bytes, or else of those of the largest. */
const withShares = (rows, whole = Math.max(...rows.map((it) => it.bytes))) => rows.map((it) => ({ ...it, share: it.bytes / whole }));

export function memory() {
  const figures = tiles();
  const advice = el("div", { class: "stack" });
  const parts = table([["Use", (it) => it.name], ...SIZE, ["Share", (it) => percent(it.share), "number"]], "");
  const types = table([["Type", (it) => it.name], ...SIZE, ITEMS], "");
  const classes = table([
    ["Chunk size", (it) => bytes(it.chunk_bytes), "number"],
    ...SIZE,
    ["Chunks in use", (it) => percent(it.used_chunks / it.chunks), "number"],
    ITEMS,
    ["Evicted", (it) => exact(it.evicted), "number"],
    ["Pages", (it) => exact(it.pages), "number"],
    ["Class", (it) => it.class, "number"],
  ], "No item has been stored yet.");

  async function refresh() {
    const page = await ask("memory");
    figures.show([
      ["Limit", bytes(page.limit_bytes), "for items and their index"],
      ["Items", bytes(page.item_bytes), `${percent(page.item_bytes / page.limit_bytes)} of the limit`],
      ["Resident memory", bytes(page.resident_bytes), `peak ${bytes(page.resident_peak_bytes)}`],
      ["Fragmentation", page.fragmentation?.toFixed(2) ?? "–", "bytes of pages per byte of items"],
      ["Connections", bytes(page.connection_bytes), `and ${bytes(page.receive_buffer_bytes)} of buffers`],
    ]);
    const notes = page.advice.map((text) => el("p", { class: "note warn" }, text));
    advice.replaceChildren(...(notes.length ? notes : [el("p", { class: "note good" }, "Nothing needs attention.")]));
    parts.show(withShares(Object.entries(PARTS).map(([id, name]) => ({ name, bytes: page[id] })), page.limit_bytes));
    types.show(withShares(Object.entries(TYPES).map(([id, name]) => ({ name, ...page.types[id] })), page.item_bytes));
    classes.show(withShares(page.classes.map((it) => ({ ...it, bytes: it.chunks * it.chunk_bytes }))));
  }

  const about = "Memory is allocated in pages. A slab class splits its pages into chunks of one size, and an item takes the smallest chunk that fits.";
  const halves = el("div", { class: "plots" },
    card("Memory by use", "The parts add up to the memory limit.", parts.node),
    card("Memory by type", "Headers, keys and values.", types.node));
  return { nodes: [figures.node, advice, halves, card("Memory by slab class", about, classes.node)], refresh };
}

export function bigKeys(who) {
  const [age, uncounted] = [hint("Scanning the keys…"), hint()];
  // Of a long key the node tells only the beginning.
  const isCut = (it) => it.key.replace(/%../g, "%").length < it.key_bytes;
  const keys = table([
    ["Key", (it) => (isCut(it) ? el("span", { class: "key" }, keyText(it.key), "…") : keyLink(who, it.key, it.database)), "wrap"],
    ["Type", (it) => it.type],
    ...SIZE,
    ["Elements", (it) => (COLLECTIONS.includes(it.type) ? exact(it.elements) : ""), "number"],
    ["Database", (it) => it.database, "number"],
  ], "There is no key.");
  const prefixes = table([
    ["Prefix", (it) => it.name ?? el("span", { class: "key" }, keyText(it.prefix)), "wrap"],
    ...SIZE,
    ITEMS,
    ["Reads", (it) => exact(it.reads), "number"],
    ["Hit ratio", (it) => percent(it.hit_ratio), "number"],
    ["Last minute", (it) => percent(it["1m"]?.hit_ratio), "number"],
  ], "There is no key.");

  async function refresh() {
    const big = await ask("bigkeys");
    age.textContent = `The largest of each type, among ${exact(big.items)} keys of this node, ${span(big.age_ms / 1000)} ago.`;
    keys.show(withShares(big.keys));
    const page = await ask("prefixes");
    const rest = [{ name: "All others", ...page.others }, { name: "No prefix", ...page.unprefixed }];
    prefixes.show(withShares([...page.prefixes, ...rest.filter((it) => it.items > 0)], page.bytes));
    uncounted.textContent = page.counts_requests ? "" : "Reads are counted by prefix after “stats detail on”, or with -D.";
  }

  const about = "A prefix is what precedes the first colon of a key, or the byte that -D names.";
  return { nodes: [card("Prefixes", about, prefixes.node, uncounted), card("Big keys", null, age, keys.node)], refresh };
}
