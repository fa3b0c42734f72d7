// Hit ratio by protocol and errors by their code, over the windows that the node keeps.

import { ask } from "./api.js";
import { card, el, table } from "./dom.js";
import { count, exact, percent } from "./format.js";

const WINDOWS = Object.entries({ "10s": "10 seconds", "1m": "Minute", "5m": "5 minutes", total: "Total" });

/** A figure with a smaller one behind it; a dash where nothing has happened. */
const pair = (has, figure, detail) => (has ? [figure, el("span", { class: "hint" }, ` ${detail}`)] : "–");
const hits = (it) => pair(it?.reads, percent(it?.hit_ratio), `of ${count(it?.reads)}`);

function errors(it, { commands }) {
  const figure = it?.per_second == null ? exact(it?.count) : `${count(it.per_second)}/s`;
  const share = Math.min(1, it?.count / commands);
  return pair(it?.count, figure, `(${share < 0.001 ? "under 0.1 %" : percent(share)})`);
}

export function rates() {
  let page;
  /** Rows are `[name, what they show of a window]`. */
  const byWindow = (title, cell, nothing) =>
    table([[title, ([name]) => name], ...WINDOWS.map(([id, name]) => [name, ([, of]) => cell(of(page[id]), page[id]), "number"])], nothing);
  const reads = byWindow("Protocol", hits, "No key has been read yet.");
  const failures = byWindow("Code", errors, "No error has been returned.");
  const rows = (list, all) => {
    const each = Object.keys(page.total[list]).map((name) => [name, (window) => window[list][name]]);
    return each.length ? [["All", all], ...each] : [];
  };

  async function refresh() {
    page = await ask("rates");
    reads.show(rows("protocols", (window) => window));
    failures.show(rows("codes", (window) => window.errors));
  }

  const nodes = [
    card("Hit ratio by protocol", "Reads of strings by this node's clients, and of the collections that it stores.", reads.node),
    card("Errors", "By error code (the first word of the reply), and as a share of all calls.", failures.node),
  ];
  return { nodes, refresh };
}
