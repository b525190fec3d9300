// The cluster's totals, this node's recent starts, and a row for each node.
import { PagedTable, badge, compare, details, empty, find, html, note, render, table } from "./dom.js";
import { bytes, count, number, percent, pulled, seconds, shortReference, time, words } from "./format.js";
import { downloaded } from "./traffic.js";

const MAX_STARTS = 10;

/** This node's latest pulls, the newest first. */
let starts = [];
let lastCluster;

function verdict({ nodes, unanswered }) {
  const total = nodes.length + unanswered.length;
  const affected = nodes.filter((node) => node.problems.length > 0).length + unanswered.length;
  if (affected > 0) return `${number(affected)} of ${count(total, "node")} ${affected > 1 ? "need" : "needs"} attention`;
  return total === 1 ? "This node is healthy and has no peers" : `All ${number(total)} nodes are healthy`;
}

export function showOverview(cluster) {
  lastCluster = cluster;
  const lastStart = starts.find((pull) => pull.seconds !== undefined);
  const { traffic, blockedReaders, failedReads, cacheBytes, freeBytes } = cluster.totals;
  const missing = cluster.unanswered.length;
  const age = cluster.ageSeconds >= 5 ? `, ${Math.round(cluster.ageSeconds)} s ago` : "";
  const tile = (title, value, detail, tone) =>
    html("div", { class: tone }, html("dt", {}, title), html("dd", {}, html("strong", {}, value), note(detail)));
  render(find("#overview"),
    html("div", { class: "verdict" },
      html("h2", {}, verdict(cluster)),
      missing > 0 && badge("bad", `${number(missing)} did not answer`),
      (cluster.registryOutages ?? []).map(({ host, cause }) => badge("bad", `Registry ${host} is down: ${cause}`)),
      note(`Seen from ${cluster.node}${age}. Totals count from each agent's start.`)),
    html("dl", { class: "tiles" },
      tile("Served by peers", percent(traffic.peerBytes, downloaded(traffic)),
        `${bytes(traffic.peerBytes)} of ${bytes(downloaded(traffic))}`, "good"),
      tile("From the registry", bytes(traffic.registryBytes),
        traffic.storeBytes > 0 ? `and ${bytes(traffic.storeBytes)} from buckets` : "as transferred"),
      tile("Last start", lastStart ? seconds(lastStart.seconds) : "–",
        lastStart ? `pulled ${pulled(lastStart.method)} on this node` : "no pull on this node yet"),
      tile("Blocked readers", number(blockedReaders), count(failedReads, "failed read"),
        blockedReaders > 0 ? "warning" : undefined),
      tile("Cached", bytes(cacheBytes), `${bytes(freeBytes)} free`)));
}

export function showStarts({ recentPulls = [] }) {
  starts = recentPulls.slice(0, MAX_STARTS);
  if (lastCluster) showOverview(lastCluster);
  render(find("#starts .content"), starts.length === 0 ? empty("containerd has pulled no image since chunkd started.") : table([
    { title: "Image", style: "name", cell: (pull) => shortReference(pull.reference) },
    { title: "Time", cell: (pull) => time(pull.unixSeconds) },
    { title: "Pulled", cell: (pull) => pulled(pull.method) },
    { title: "Took", style: "number", cell: (pull) => (pull.seconds === undefined ? "–" : seconds(pull.seconds)) },
    { title: "From peers", style: "number", cell: (pull) => percent(pull.peerBytes, pull.peerBytes + pull.originBytes) },
  ], starts));
}

// A node that did not answer has a `reason`, and no counters.
const severity = (node) => (node.reason ? 2 : node.problems.length > 0 ? 1 : 0);

function statuses(node) {
  if (node.reason) return [`no answer: ${words(node.reason)}`];
  return node.problems.length > 0 ? node.problems.map(words) : ["healthy"];
}

const counter = (title, format, value) => ({
  title,
  style: "number",
  key: (node) => (node.counters ? value(node.counters) : -1),
  cell: (node) => (node.counters ? format(value(node.counters)) : "–"),
});

const label = (title, field) => ({ title, style: "name", key: (node) => node[field], cell: (node) => node[field] || "–" });

function topPeers({ topPeers: peers = [] }) {
  return peers.length > 0 ? details(peers[0].node, peers.map((peer) => [peer.node, bytes(peer.bytes)])) : "–";
}

const nodeTable = new PagedTable({
  section: "#nodes",
  pageSize: 20,
  whenEmpty: "No nodes.",
  text: (node) => [node.name, node.zone, node.version, ...statuses(node), node.installerReason].join(" "),
  columns: [
    label("Node", "name"),
    label("Zone", "zone"),
    {
      title: "Status",
      key: severity,
      style: "name",
      cell: (node) => [
        ...statuses(node).map((text) => badge(["good", "warning", "bad"][severity(node)], text)),
        node.installerReason && note(node.installerReason),
      ],
    },
    counter("Registry", bytes, (counters) => counters.traffic.registryBytes),
    counter("Peers", bytes, (counters) => counters.traffic.peerBytes),
    { title: "Mostly from", style: "name", cell: topPeers },
    counter("Blocked", number, (counters) => counters.blockedReaders),
    counter("Errors", number, (counters) => counters.failedReads + counters.fetchErrors),
    counter("Cached", bytes, (counters) => counters.cacheBytes),
    counter("Free", bytes, (counters) => counters.freeBytes),
    label("Version", "version"),
  ],
});

export function showNodes({ nodes, unanswered }) {
  nodeTable.show([...nodes, ...unanswered].sort((a, b) => severity(b) - severity(a) || compare(a.name, b.name)));
}
