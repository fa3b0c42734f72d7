// The first view: what the node does now, from the differences between two readings of its counters.

import { ask } from "./api.js";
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
    // Unlike `bytes`, this nearly reaches the limit on a full node.
    used: each("used_bytes").reduce((sum, used) => sum + used),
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

/** The state of the snapshots and of the write-ahead log, as tiles. */
function persistence(page) {
  const { saving, saved_at_ms: savedAt, last_bytes: size, failure, log } = page;
  const last = savedAt === null ? "none yet" : `${span(Math.max(0, Date.now() - savedAt) / 1000)} ago`;
  return [
    ["Last snapshot", failure ? "failed" : last, failure ?? (saving ? "one is being written" : size ? bytes(size) : "")],
    log === null
      ? ["Write-ahead log", "off", "a crash loses the writes since the last snapshot"]
      : ["Write-ahead log", log.failure ? "failing" : "on", log.failure ?? `${bytes(log.bytes)}, ${bytes(log.queued_bytes)} queued`],
  ];
}

export function overview(who) {
  const stored = tiles();
  if (!who.persistence) stored.show([["Persistence", "off", "--snapshot-dir and --log-dir keep the data on disk"]]);
  const figures = tiles();
  const plots = {
    requests: plot("Requests", "Per second. Gets and sets count only this node's items.", ["all", "gets", "sets"], count),
    latency: plot("Latency", "Time from request arrival to reply, over 10 s, on a logarithmic axis.", ["p50", "p99", "p99.9"], micros, { isLogarithmic: true }),
    hits: plot("Hit ratio", "Reads that found their key.", ["hits"], percent, { top: 1 }),
    network: plot("Network", "Client traffic in bytes per second.", ["sent", "received"], bytes, { isBinary: true }),
    busy: plot("Cores", "Share of the time spent working.", ["average", "busiest"], percent, { top: 1 }),
    evictions: plot("Evictions", "Items removed per second to make room.", ["evicted"], count),
  };
  let before = null;

  /** Plots a reading that is `age` seconds old. */
  function draw(stats, times, age) {
    const now = counters(stats);
    const { of, busy } = rates(before, now);
    const hits = hitRatio(of("get_hits"), of("get_misses"));
    before = now;
    plots.requests.add([of("requests"), of("cmd_get"), of("cmd_set")], age);
    plots.latency.add(times.calls ? [times.p50_us, times.p99_us, times.p999_us] : [], age);
    plots.hits.add([hits], age);
    plots.network.add([of("bytes_written"), of("bytes_read")], age);
    plots.busy.add([busy.reduce((sum, share) => sum + share) / busy.length, Math.max(...busy)], age);
    plots.evictions.add([of("evictions")], age);
    return { now, of, hits };
  }

  const recall = (samples) => samples.forEach((it) => draw(it.stats, it.latency, it.age_ms / 1000));
  const refresh = async () => who.persistence && stored.show(persistence(await ask("snapshot")));

  function sample(stats, { windows: { "10s": times } }) {
    const { now, of, hits } = draw(stats, times, 0);
    figures.show([
      ["Requests/s", count(of("requests")), `${count(now.requests)} in total`],
      ["Hit ratio", percent(hits), `${percent(hitRatio(now.get_hits, now.get_misses))} overall`],
      ["Items", count(now.curr_items), `${count(now.evictions)} evicted`],
      ["Memory", bytes(now.used), `${percent(now.used / now.limit_maxbytes)} of ${bytes(now.limit_maxbytes)}`],
      ["Connections", exact(now.curr_connections), `of ${exact(now.max_connections)}`],
      ["Uptime", span(now.uptime), now.threads === 1 ? "1 core" : `${now.threads} cores`],
    ]);
  }

  const all = el("div", { class: "plots" }, Object.values(plots).map(({ node }) => node));
  return { nodes: [figures.node, stored.node, all], sample, recall, refresh };
}
