// The cluster's totals, this node's recent starts, and a row for each node.
import { PagedTable, badge, compare, details, empty, find, html, note, render, table } from "./dom.js";
import { bytes, count, number, percent, pulled, seconds, shortReference, time, words } from "./format.js";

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

/** As in StatText.saving. */
function savingText({ sentBytes: sent, plainBytes: plain }) {
  if (sent === 0 && plain === 0) return "Nothing was pulled yet";
  const start = `the registries sent ${bytes(sent)}`;
  if (plain === 0) return `No saving: ${start}, and no image was pulled`;
  if (sent === plain) return `No saving: ${start}, as without chunkd`;
  return `${sent < plain ? "The registries" : "No saving: the registries"} sent ${bytes(sent)} instead of ${bytes(plain)}`;
}

export function showOverview(cluster) {
  lastCluster = cluster;
  const lastStart = starts.find((pull) => pull.seconds !== undefined);
  const { saving, totals: { blockedReaders, failedReads, cacheBytes, freeBytes } } = cluster;
  const saved = saving ? Math.max(0, saving.plainBytes - saving.sentBytes) : 0;
  const missing = cluster.unanswered.length;
  const age = cluster.ageSeconds >= 5 ? `, ${Math.round(cluster.ageSeconds)} s ago` : "";
  const tile = (title, value, detail, tone) =>
    html("div", { class: tone }, html("dt", {}, title), html("dd", {}, html("strong", {}, value), note(detail)));
  render(find("#overview"),
    html("div", { class: "verdict" },
      saving && html("h2", {}, savingText(saving)),
      badge(missing > 0 || cluster.nodes.some((node) => node.problems.length > 0) ? "warning" : "good", verdict(cluster)),
      missing > 0 && badge("bad", `${number(missing)} did not answer`),
      (cluster.registryOutages ?? []).map(({ host, cause }) => badge("bad", `Registry ${host} is down: ${cause}`)),
      note(`Seen from ${cluster.node}${age}`)),
    html("dl", { class: "tiles" },
      saving && tile("Registry traffic saved", percent(saved, saving.plainBytes), bytes(saved), saved > 0 ? "good" : undefined),
      tile("Last pull", lastStart ? seconds(lastStart.seconds) : "–",
        lastStart ? `${pulled(lastStart.method)}, on this node` : "no pull on this node yet"),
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
