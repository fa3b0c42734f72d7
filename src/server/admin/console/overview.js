// The first view: what the node does now, from the differences between two readings of its counters.

import { el, tiles } from "./dom.js";
import { bytes, count, exact, micros, percent, span } from "./format.js";
import { plot } from "./plot.js";

/** The counters of a reading, with the node's own clock, which the network's delays do not disturb. */
function counters({ general, cores }) {
  const each = (name) => Array.from({ length: general.threads }, (_, core) => cores[`core:${core}:${name}`]);
  return {
    ...general,
    micros: cores["core:0:busy_us"] + cores["core:0:idle_us"],
    requests: each("requests").reduce((sum, requests) => sum + requests),
    busy: each("busy_us"),
  };
}

/** What has happened per second. Counters that have fallen, by a restart or a reset, give no number. */
function rates(before, now) {
  const seconds = before && now.micros > before.micros ? (now.micros - before.micros) / 1e6 : NaN;
  const between = (earlier, later) => (later >= earlier ? (later - earlier) / seconds : NaN);
  return {
    of: (name) => between(before?.[name], now[name]),
    busy: now.busy.map((micros, core) => Math.min(1, between(before?.busy[core], micros) / 1e6)),
  };
}

const hitRatio = (hits, misses) => hits / (hits + misses);

export function overview() {
  const figures = tiles();
  const plots = {
    requests: plot("Requests", "Per second. Gets and sets count only this node's items.", ["all", "gets", "sets"], count),
    latency: plot("Latency", "Time from request arrival to reply, over 10 s.", ["p50", "p99", "p99.9"], micros),
    hits: plot("Hit ratio", "Gets that found their key.", ["hits"], percent, { top: 1 }),
    network: plot("Network", "Client traffic in bytes per second.", ["sent", "received"], bytes, { isBinary: true }),
    busy: plot("Cores", "Share of the time spent working.", ["average", "busiest"], percent, { top: 1 }),
    evictions: plot("Evictions", "Items removed per second to make room.", ["evicted"], count),
  };
  let before = null;

  function sample(stats, { windows: { "10s": times } }) {
    const now = counters(stats);
    const { of, busy } = rates(before, now);
    const hits = hitRatio(of("get_hits"), of("get_misses"));
    before = now;
    plots.requests.add([of("requests"), of("cmd_get"), of("cmd_set")]);
    plots.latency.add(times.calls ? [times.p50_us, times.p99_us, times.p999_us] : []);
    plots.hits.add([hits]);
    plots.network.add([of("bytes_written"), of("bytes_read")]);
    plots.busy.add([busy.reduce((sum, share) => sum + share) / busy.length, Math.max(...busy)]);
    plots.evictions.add([of("evictions")]);
    figures.show([
      ["Requests/s", count(of("requests")), `${count(now.requests)} in total`],
      ["Hit ratio", percent(hits), `${percent(hitRatio(now.get_hits, now.get_misses))} overall`],
      ["Items", count(now.curr_items), `${count(now.evictions)} evicted`],
      ["Item memory", bytes(now.bytes), `${percent(now.bytes / now.limit_maxbytes)} of ${bytes(now.limit_maxbytes)}`],
      ["Connections", exact(now.curr_connections), `of ${exact(now.max_connections)}`],
      ["Uptime", span(now.uptime), now.threads === 1 ? "1 core" : `${now.threads} cores`],
    ]);
  }

  const all = el("div", { class: "plots" }, Object.values(plots).map(({ node }) => node));
  return { nodes: [figures.node, all], sample };
}
