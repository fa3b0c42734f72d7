// Elements from data. Strings only ever become text, never markup: strangers choose the names of keys and clients.

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) node.addEventListener(name.slice(2), value);
    else if (name === "series") node.style.setProperty("--colour", `var(--series-${value % 8})`);
    else node.setAttribute(name, value);
  }
  node.append(...children.flat().filter((child) => child != null && child !== false));
  return node;
}

/** An element. `onEVENT` adds a listener, and `series` gives it the colour of that number. */
export const el = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

export const hint = (...text) => el("p", { class: "hint" }, ...text);
export const empty = (text) => el("p", { class: "empty" }, text);
export const badge = (text, state = "") => el("span", { class: `badge ${state}` }, text);
export const swatch = (series) => el("span", { class: "swatch", series });
export const field = (label, input) => el("label", { class: input.tagName === "INPUT" ? "wide" : "" }, label, input);
export const textInput = (attributes) => el("input", { autocapitalize: "none", spellcheck: "false", ...attributes });

export const card = (title, about, ...children) =>
  el("section", { class: "card", "aria-label": title }, el("h2", {}, title), about && hint(about), ...children);

/** A bar that is filled to `share`, from 0 to 1. */
export function meter(share) {
  const bar = el("span");
  bar.style.width = `${100 * Math.min(1, share || 0)}%`;
  return el("span", { class: "meter", "aria-hidden": "true" }, bar);
}

/** Large figures, each `[name, figure, detail]`. */
export function tiles() {
  const node = el("dl", { class: "tiles" });
  const tile = ([name, figure, detail]) =>
    el("div", { class: "tile" }, el("dt", {}, name), el("dd", { class: "figure" }, figure), el("dd", { class: "detail" }, detail));
  return { node, show: (figures) => node.replaceChildren(...figures.map(tile)) };
}

/** A table of `columns`, each `[title, cell of a row, class]`, that says `nothing` while it has no rows. */
export function table(columns, nothing) {
  const node = el("div", { class: "scroll" });
  const head = () => el("tr", {}, columns.map(([title, , kind = ""]) => el("th", { class: kind, scope: "col" }, title)));
  const line = (row) => el("tr", {}, columns.map(([, cell, kind = ""]) => el("td", { class: kind }, cell(row))));
  function show(rows) {
    const focused = node.contains(document.activeElement) && document.activeElement.href;
    const all = el("table", {}, el("thead", {}, head()), el("tbody", {}, rows.map(line)));
    node.replaceChildren(rows.length ? all : empty(nothing));
    // Else each refresh would send the keyboard back to the top of the page.
    [...node.querySelectorAll("a")].find((link) => link.href === focused)?.focus({ preventScroll: true });
  }
  return { node, show };
}
