// The cluster as this node sees it: the ring, the members, and what is being copied here.

import { ask } from "./api.js";
import { badge, card, el, empty, field, hint, meter, svg, swatch, table, textInput, tiles } from "./dom.js";
import { bytes, count, exact, keyParameter, percent, span } from "./format.js";

const SET_UPS = { cache: "keys are spread over the ring", store: "one leader executes all commands", "sharded-store": "each group of keys has a leader" };
const STATES = { alive: "good", suspect: "warn", dead: "bad" };

/** A part of a circle; `from` and `length` are shares of it, clockwise from the top. */
function arc(radius, width, from, length, attributes, ...children) {
  const dashes = { pathLength: 1, "stroke-dasharray": `${length} 1`, transform: `rotate(${360 * from - 90})` };
  return svg("circle", { r: radius, "stroke-width": width, ...dashes, ...attributes }, ...children);
}

/** The ring: outside each node's share in one piece, inside where its keys lie. */
function drawRing({ nodes, owners }, members, point) {
  const state = (node) => members.find((member) => member.id === node.id)?.state ?? "dead";
  const looks = nodes.map((node, series) => ({ series, class: state(node) === "alive" ? "" : "away" }));
  const parts = [];
  let from = 0;
  nodes.forEach((node, at) => {
    const title = svg("title", {}, `${node.id}: ${state(node)}, ${percent(node.keys)} of the keys`);
    parts.push(arc(132, 26, from, Math.max(0, node.keys - (nodes.length > 1 ? 0.004 : 0)), looks[at], title));
    from += node.keys;
  });
  for (let start = 0, end = 1; start < owners.length; start = end++) {
    while (owners[end] === owners[start]) end++;
    parts.push(arc(106, 12, start / owners.length, (end - start) / owners.length, looks[owners[start]]));
  }
  if (point !== null) {
    parts.push(svg("path", { class: "pointer", d: "M0,-98l7,15h-14z", transform: `rotate(${(360 * point) / 2 ** 32})` }));
  }
  const alive = members.filter((member) => member.state === "alive").length;
  parts.push(svg("text", { y: 2 }, `${alive} of ${members.length}`), svg("text", { class: "small", y: 22 }, "members alive"));
  return parts;
}

function dataBadge(member, epoch) {
  if (member.role === "router") return badge("router");
  if (member.roster === "none") return badge("not on the ring");
  if (member.roster === "replaced") return badge("replaced");
  if (member.state === "dead") return badge("unknown");
  if (member.settled >= epoch) return badge("in sync", "good");
  return badge("copy_percent" in member ? `copying, ${member.copy_percent} %` : "copying", "warn");
}

/** The columns that say which keys a member holds: its role in a store, or else its part of the ring. */
function placeColumns(isStore) {
  if (isStore) {
    return [
      ["Role", (it) => it.duty ?? "–"],
      ["Entries behind", (it) => ("entries_behind" in it ? exact(it.entries_behind) : "–"), "number"],
    ];
  }
  return [
    ["Weight", (it) => it.weight, "number"],
    ["Keys", (it) => percent(it.keys), "number"],
    ["Copies", (it) => percent(it.copies), "number"],
  ];
}

function memberTable(isStore) {
  const name = (it) => [it.series >= 0 && swatch(it.series), it.id, it.isThis && el("span", { class: "hint" }, " (this node)")];
  return table([
    ["Node", name],
    ["State", (it) => badge(it.state, STATES[it.state])],
    ["Data", (it) => dataBadge(it, it.clusterEpoch)],
    ["Address", (it) => (it.zone ? `${it.address}, zone ${it.zone}` : it.address)],
    ["Items", (it) => count(it.items), "number"],
    ["Memory", (it) => bytes(it.bytes), "number"],
    ...placeColumns(isStore),
  ], "No member is known yet.");
}

/** What is being copied here, given the status and this node's entry among the members. */
function transfers() {
  const node = el("div", { class: "stack" });
  function show({ arriving_share: share, transfer_bytes_left: left, filled_bytes: filled, handed_bytes: handed }, own = {}) {
    const { copy_percent: done, copy_seconds_left: seconds } = own;
    const time = seconds === undefined ? "" : ` and ${span(seconds)}`;
    const estimated = () => [el("p", {}, `This node has copied ${done} %. About ${bytes(left)}${time} are left.`), meter(done / 100)];
    const plain = `${share === 0 ? "Nothing" : `${percent(share)} of the ring`} is being copied to this node.`;
    node.replaceChildren(
      ...(done === undefined ? [el("p", {}, plain)] : estimated()),
      hint(`${bytes(filled)} received and ${bytes(handed)} handed over since the node started.`),
    );
  }
  return { node, show };
}

/** A form that says which nodes keep a key, and calls `found` with its point. */
function keyFinder(found) {
  const input = textInput({ required: "" });
  const answer = el("p", { role: "status" });
  async function find(event) {
    event.preventDefault();
    try {
      const { replicas, point } = await ask(`cluster/ring?key=${keyParameter(input.value)}`);
      answer.textContent = `Stored on ${replicas.join(", ")}.`;
      found(point);
    } catch (refusal) {
      answer.textContent = refusal.message;
    }
  }
  return [el("form", { class: "row", onsubmit: find }, field("Where is a key?", input), el("button", {}, "Find")), answer];
}

/** The sums over the members that have reported their usage, as tiles. */
function totals({ members, leader, keys }) {
  const reported = members.filter((member) => "items" in member);
  const sum = (name) => (reported.length ? reported.reduce((all, member) => all + member[name], 0) : NaN);
  const where = reported.length === 1 ? "on 1 node" : `on ${reported.length} nodes`;
  return [
    ["Requests/s", count(sum("requests_per_second")), where],
    leader === undefined
      ? ["Items", count(sum("items")), `${where}, each copy counted`]
      : ["Keys", count(keys ?? NaN), `on the leader ${leader}`],
    ["Item memory", bytes(sum("bytes")), `of ${bytes(sum("limit_bytes"))}`],
    ["Connections", exact(sum("connections")), where],
  ];
}

export function cluster(who) {
  if (who.node_id === null) {
    return { nodes: [card("Cluster", null, empty("This node is standalone, which is the set-up single. Start it with --cluster-listen to bootstrap or join a cluster."))] };
  }
  let [status, point] = [null, null];
  let ring = { epoch: 0, nodes: [], owners: [] };
  const isStore = who.set_up === "store";
  const [figures, members, copying] = [tiles(), memberTable(isStore), transfers()];
  const sums = tiles();
  const picture = svg("svg", { class: "ring", viewBox: "-150 -150 300 300", role: "img", "aria-label": "The ring" });
  const draw = () => picture.replaceChildren(...drawRing(ring, status?.members ?? [], point));

  async function refresh() {
    const latest = await ask("cluster/status");
    if (!latest.cluster_enabled) return;
    if (latest.epoch > 0 && latest.epoch !== ring.epoch) ring = await ask("cluster/distribution");
    status = latest;
    const holders = status.members.filter((member) => member.roster === "member");
    const reachable = Math.max(0, Math.min(status.replicas, holders.length) - holders.filter((it) => it.state === "dead").length);
    sums.show(totals(status));
    figures.show([
      ["Cluster", status.cluster_name, status.awaits ?? `epoch ${status.epoch}`],
      ["Set-up", status.set_up, SET_UPS[status.set_up]],
      ["Replicas per key", reachable < status.replicas ? `${reachable} of ${status.replicas}` : status.replicas, `write quorum ${status.write_quorum}, read quorum ${status.read_quorum}`],
      ["Hinted writes", count(status.hints), status.hints ? `the oldest is ${span(status.replication_lag)} old` : "none pending"],
      ["Quorum failures", exact(status.quorum_failures), "requests with too few replicas"],
    ]);
    members.show(status.members.map((member) => {
      const series = ring.nodes.findIndex((node) => node.id === member.id);
      return { ...ring.nodes[series], ...member, series, isThis: member.id === who.node_id, clusterEpoch: status.epoch };
    }));
    copying.show(status, status.members.find((member) => member.id === who.node_id));
    draw();
  }

  const finder = keyFinder((found) => {
    point = found;
    draw();
  });
  const left = isStore
    ? card("Leader", "The leader executes the commands for all keys. It is pale while it is not responding.", picture, finder)
    : card("Ring", "The outer ring shows each node's share of the keys, the inner ring its ranges. Pale nodes are not responding.", picture, finder);
  const about = isStore
    ? "Followers store the leader's log. A spare holds no keys until it replaces one of them."
    : "Keys: the share for which the node is the first replica. Copies: the node's share of all replicas.";
  const right = el("div", { class: "stack" }, card("Members", about, members.node), card("Transfers", null, copying.node));
  return { nodes: [figures.node, sums.node, el("div", { class: "split" }, left, right)], refresh };
}
