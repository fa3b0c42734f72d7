// A plot of the last two minutes. The node keeps no history, so it begins when the page is opened.

import { card, el, svg, swatch } from "./dom.js";

const WINDOW_SECONDS = 120;
// Samples that are further apart are not joined: the page was hidden or paused, or the node did not answer.
const GAP_SECONDS = 5;

/** The top of a scale for values up to `largest`, of which the half is round, too. */
function roundUp(largest, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(Math.max(largest, 2)));
  const power = 10 ** Math.floor(Math.log10(Math.max(largest, 1)));
  return power * ([1, 2, 3, 4, 6, 8].find((factor) => factor * power >= largest) ?? 10);
}

/** The runs of one series that have no gap, as points of a square of 100. */
function runs(samples, series, x, top) {
  const all = [];
  let last = null;
  for (const sample of samples) {
    const value = sample.values[series];
    const isKnown = Number.isFinite(value);
    if (isKnown && (!last || sample.at - last.at > GAP_SECONDS)) all.push([]);
    if (isKnown) all.at(-1).push([x(sample), 100 - (100 * Math.min(value, top)) / top]);
    last = isKnown ? sample : null;
  }
  return all;
}

function paths(points, series) {
  const line = `M${points[0]}L${points.join("L")}`;
  // Only the first is filled: colours on top of each other turn grey.
  const area = series === 0 ? [svg("path", { class: "area", series, d: `${line}V100H${points[0][0]}Z` })] : [];
  return [...area, svg("path", { class: "line", series, d: line })];
}

/** A card with a line for each of `names`. `top` fixes the scale; one that `isBinary` ends at a power of two. */
export function plot(title, about, names, format, { top: fixedTop, isBinary } = {}) {
  let samples = [];
  let pointer = null;
  const legend = el("div", { class: "legend" });
  const scale = el("div", { class: "scale", "aria-hidden": "true" });
  const picture = svg("svg", {
    viewBox: "0 0 100 100",
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `${title} over the last two minutes`,
    onpointermove: (event) => point((100 * event.offsetX) / picture.clientWidth),
    onpointerleave: () => point(null),
  });
  const times = el("div", { class: "times" }, ["2 min ago", "1 min ago", "now"].map((text) => el("span", {}, text)));

  function point(at) {
    pointer = at;
    if (samples.length) draw();
  }

  function draw() {
    const newest = samples.at(-1);
    const x = (sample) => 100 - (100 * (newest.at - sample.at)) / WINDOW_SECONDS;
    const nearer = (one, other) => (Math.abs(x(one) - pointer) < Math.abs(x(other) - pointer) ? one : other);
    const shown = pointer === null ? newest : samples.reduce(nearer);
    const top = fixedTop ?? roundUp(Math.max(0, ...samples.flatMap((it) => it.values).filter(Number.isFinite)), isBinary);
    const entry = (name, series) => el("span", {}, swatch(series), `${name} `, el("b", {}, format(shown.values[series])));
    legend.replaceChildren(...names.map(entry));
    scale.replaceChildren(...[top, top / 2, 0].map((value) => el("span", {}, format(value))));
    picture.replaceChildren(
      svg("path", { class: "rule", d: "M0,0H100M0,50H100M0,100H100" }),
      ...names.flatMap((_, series) => runs(samples, series, x, top).flatMap((points) => paths(points, series))),
    );
    if (pointer !== null) picture.append(svg("path", { class: "cursor", d: `M${x(shown)},0V100` }));
  }

  /** Adds a value for each name; what is no number leaves a gap. */
  function add(values) {
    const at = Date.now() / 1000;
    samples = [...samples.filter((sample) => sample.at < at && at - sample.at <= WINDOW_SECONDS), { at, values }];
    draw();
  }

  return { node: card(title, about, legend, el("div", { class: "plot" }, scale, picture, times)), add };
}
