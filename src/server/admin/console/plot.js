// A plot of the last five minutes.

import { card, el, svg, swatch } from "./dom.js";

const WINDOW_SECONDS = 300;
// Samples that are further apart are not joined: the page was hidden or paused, or the node did not answer.
const GAP_SECONDS = 12;

/** The top of a scale for values up to `largest`, of which the half is round, too. */
function roundUp(largest, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(Math.max(largest, 2)));
  const power = 10 ** Math.floor(Math.log10(Math.max(largest, 1)));
  return power * ([1, 2, 3, 4, 6, 8].find((factor) => factor * power >= largest) ?? 10);
}

/** The labels of an axis from the top down, and the share of its height at which a value lies. */
function axis(values, { top: fixedTop, isBinary, isLogarithmic }) {
  const largest = Math.max(0, ...values);
  if (!isLogarithmic) {
    const top = fixedTop ?? roundUp(largest, isBinary);
    return { marks: [top, top / 2, 0], height: (value) => Math.min(value, top) / top };
  }
  const decades = Math.max(3, Math.ceil(Math.log10(Math.max(largest, 1))));
  const marks = Array.from({ length: decades + 1 }, (_, at) => 10 ** (decades - at));
  return { marks, height: (value) => Math.log10(Math.max(value, 1)) / decades };
}

/** The runs of one series that have no gap, as points of a square of 100. */
function runs(samples, series, x, height) {
  const all = [];
  let last = null;
  for (const sample of samples) {
    const value = sample.values[series];
    const isKnown = Number.isFinite(value);
    if (isKnown && (!last || sample.at - last.at > GAP_SECONDS)) all.push([]);
    if (isKnown) all.at(-1).push([x(sample), 100 - 100 * height(value)]);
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

/** A card with a line for each of `names`. `top` fixes the scale; one that `isBinary` ends at a power of two,
 * and one that `isLogarithmic` has a mark at each power of ten. */
export function plot(title, about, names, format, options = {}) {
  let samples = [];
  let pointer = null;
  const legend = el("div", { class: "legend" });
  const scale = el("div", { class: "scale", "aria-hidden": "true" });
  const picture = svg("svg", {
    viewBox: "0 0 100 100",
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `${title} over the last five minutes`,
    onpointermove: (event) => point((100 * event.offsetX) / picture.clientWidth),
    onpointerleave: () => point(null),
  });
  const times = el("div", { class: "times" }, ["5 min ago", "now"].map((text) => el("span", {}, text)));

  function point(at) {
    pointer = at;
    if (samples.length) draw();
  }

  function draw() {
    const newest = samples.at(-1);
    const x = (sample) => 100 - (100 * (newest.at - sample.at)) / WINDOW_SECONDS;
    const nearer = (one, other) => (Math.abs(x(one) - pointer) < Math.abs(x(other) - pointer) ? one : other);
    const shown = pointer === null ? newest : samples.reduce(nearer);
    const { marks, height } = axis(samples.flatMap((it) => it.values).filter(Number.isFinite), options);
    const entry = (name, series) => el("span", {}, swatch(series), `${name} `, el("b", {}, format(shown.values[series])));
    legend.replaceChildren(...names.map(entry));
    scale.replaceChildren(...marks.map((value) => el("span", {}, format(value))));
    picture.replaceChildren(
      svg("path", { class: "rule", d: marks.map((_, at) => `M0,${(100 * at) / (marks.length - 1)}H100`).join("") }),
      ...names.flatMap((_, series) => runs(samples, series, x, height).flatMap((points) => paths(points, series))),
    );
    if (pointer !== null) picture.append(svg("path", { class: "cursor", d: `M${x(shown)},0V100` }));
  }

  /** Adds a value for each name, from `age` seconds ago; what is no number leaves a gap. */
  function add(values, age = 0) {
    const at = Date.now() / 1000 - age;
    samples = [...samples.filter((sample) => sample.at < at && at - sample.at <= WINDOW_SECONDS), { at, values }];
    draw();
  }

  return { node: card(title, about, legend, el("div", { class: "plot" }, scale, picture, times)), add };
}
