// The key browser. It asks only when told to: each look is a read like any client's, and is counted as one.

import { ask } from "./api.js";
import { card, el, empty, field, hint, table, textInput } from "./dom.js";
import { bytes, exact, keyParameter, keyText, span } from "./format.js";

// One click lists at least this many keys, unless that takes more than so many requests.
const KEYS_PER_CLICK = 100;
const REQUESTS_PER_CLICK = 50;
const KEYS_SHOWN_MAX = 2000;

const button = (text, onclick, kind = "") => el("button", { type: "button", class: kind, onclick }, text);
const note = (text, state) => el("p", { class: `note ${state}` }, text);

/** The start of a value: as text if it is UTF-8 without control characters, else as hexadecimal bytes. */
function valueOf(item) {
  const start = Uint8Array.from(atob(item.value_base64), (char) => char.charCodeAt(0));
  const isCut = start.length < item.bytes;
  const text = new TextDecoder().decode(start, { stream: isCut });
  const isText = !/[\0-\x08\x0b\x0c\x0e-\x1f\ufffd]/.test(text);
  const hex = () => Array.from(start, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
  return [
    el("pre", { tabindex: 0 }, isText ? text : hex()),
    !isText && hint("The value is not text, so its bytes are shown."),
    isCut && hint(`These are the first ${bytes(start.length)}.`),
  ];
}

const BLOOM = "MBbloom--";
const COLUMNS = { list: ["Element"], set: ["Member"], hash: ["Field", "Value"], zset: ["Member", "Score"], stream: ["Id", "Fields"], [BLOOM]: ["Property", "Value"] };

/** The first elements of a collection. The fields and values of a stream's entry share a column. */
function elementsOf({ type, rows, elements }) {
  const titles = COLUMNS[type];
  const quoted = (cell) => `"${keyText(cell).replaceAll('"', "\\x22")}"`;
  const cells = (row, at) => (type === "stream" && at > 0 ? row.slice(at).map(quoted).join(" ") : keyText(row[at]));
  const shown = table(titles.map((title, at) => [title, (row) => cells(row, at), "wrap key"]), "It has no elements.");
  shown.show(rows);
  return [shown.node, type !== BLOOM && rows.length < elements && hint(`These are ${rows.length} of ${exact(elements)} elements.`)];
}

function facts(item) {
  const fact = (name, value) => el("div", {}, el("dt", {}, name), el("dd", {}, value));
  return el("dl", { class: "facts" },
    fact("Type", item.type),
    "bytes" in item ? fact("Size", bytes(item.bytes)) : fact("Elements", exact(item.elements)),
    fact("Expires", item.ttl_ms === null ? "never" : `in ${span(item.ttl_ms / 1000)}`));
}

/** A button that asks once more before it calls `remove`. */
function deleter(remove) {
  const row = el("div", { class: "row centred" });
  const first = button("Delete", () => {
    row.replaceChildren("Delete this key for all clients?", button("Yes, delete", remove, "danger"), keep);
    keep.focus();
  });
  const keep = button("Keep", () => {
    row.replaceChildren(first);
    first.focus();
  });
  row.append(first);
  return row;
}

/** The card of one key. `deleted` is called with the text of a key that is gone. */
function itemCard(database, deleted) {
  const input = textInput({ required: "", class: "key" });
  const shown = el("div", { class: "stack", "aria-live": "polite" });
  let latest = 0;

  /** Shows what `render` makes of an answer, unless something else has been asked for meanwhile. */
  async function request(path, method, render) {
    const number = ++latest;
    const nodes = await ask(path, method).then(render, (refusal) => [note(refusal.message, "bad")]);
    if (number === latest) shown.replaceChildren(...nodes.flat().filter(Boolean));
  }

  function open(text) {
    input.value = text;
    // Fixed here, so that what is deleted is what is shown, whatever the fields say by then.
    const path = `key?db=${database.value}&key=${keyParameter(text)}`;
    const remove = () => request(path, "DELETE", (answer) => {
      deleted(text);
      input.focus();
      return [note(answer.deleted ? "The key is deleted." : "The key no longer exists.", "good")];
    });
    request(path, "GET", (item) => {
      if (item.type === "none") return [note("There is no such key.", "")];
      const title = el("h2", { class: "key" }, keyText(item.key));
      const contents = "rows" in item ? elementsOf(item) : "value_base64" in item ? valueOf(item) : note(`Its elements cannot be shown: ${item.rows_error}.`, "warn");
      return [title, facts(item), contents, deleter(remove)];
    });
  }

  function onsubmit(event) {
    event.preventDefault();
    open(input.value);
  }

  const form = el("form", { class: "row", onsubmit }, field("Key", input), field("Database", database), el("button", { class: "primary" }, "Get"));
  return { node: card("One key", "Write \\xNN for a byte that cannot be typed.", form, shown), open };
}

/** The card that lists keys. `open` is called with the text of the one that is chosen. */
function listCard(database, open) {
  const input = textInput({ value: "*", required: "", class: "key" });
  const list = el("ul", { class: "keys" });
  const end = el("div", { "aria-live": "polite" });
  let walk = null;

  async function more(own) {
    const wanted = list.children.length + KEYS_PER_CLICK;
    end.replaceChildren(hint("Searching…"));
    try {
      for (let requests = 0; requests < REQUESTS_PER_CLICK && list.children.length < wanted; requests++) {
        const page = await ask(`${own.path}&cursor=${own.cursor}`);
        if (own !== walk) return;
        list.append(...page.keys.map(keyText).map((text) => el("li", {}, button(text, () => open(text), "key"))));
        own.cursor = page.cursor;
        if (own.cursor === "0") return end.replaceChildren(hint(list.children.length ? "No more keys." : "No key matches."));
      }
      const isFull = list.children.length >= KEYS_SHOWN_MAX;
      end.replaceChildren(isFull ? hint("There are more: narrow the pattern.") : button("More", () => more(own)));
    } catch (refusal) {
      if (own === walk) end.replaceChildren(note(refusal.message, "bad"));
    }
  }

  function clear() {
    walk = null;
    list.replaceChildren();
    end.replaceChildren();
  }

  function onsubmit(event) {
    event.preventDefault();
    clear();
    walk = { path: `keys?db=${database.value}&match=${keyParameter(input.value)}`, cursor: "0" };
    more(walk);
  }

  const form = el("form", { class: "row", onsubmit }, field("Pattern", input), el("button", {}, "List"));
  const remove = (text) => [...list.children].find((item) => item.textContent === text)?.remove();
  return { node: card("Find keys", "Searches the keys on this node. A * matches any characters.", form, list, end), clear, remove };
}

export function keys(who) {
  if (who.user === null) {
    return { nodes: [card("Keys", null, empty("Keys are shown only to users who have logged in. Start the node with --auth-file."))] };
  }
  const numbers = Array.from({ length: who.databases }, (_, number) => el("option", {}, number));
  const database = el("select", { onchange: () => list.clear() }, numbers);
  const item = itemCard(database, (text) => list.remove(text));
  const list = listCard(database, item.open);

  /** Opens the key that a link names. */
  function enter(query) {
    const [, number, key] = query.match(/^db=(\d+)&key=(.+)$/) ?? [];
    if (!key) return;
    if (database.value !== number) list.clear();
    database.value = number;
    item.open(keyText(key));
  }

  return { nodes: [el("div", { class: "split" }, list.node, item.node)], enter };
}
