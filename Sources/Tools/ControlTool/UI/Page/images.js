// The cluster's images with a map of their chunks on this node, and the progress of preheating.
import { PagedTable, badge, bar, compare, details, find, html, note, render, svg, table } from "./dom.js";
import { bytes, count, isPinnedModel, number, percent, seconds, shortDigest, shortReference, words } from "./format.js";

const MAP_COLUMNS = 64;
const MAX_LISTED_NODES = 50;

let clusterImages = [];
let localImages = [];

function nameOf({ references, manifestDigest }) {
  const name = references.find((reference) => !isPinnedModel(reference)) ?? references[0];
  return shortReference(name ?? (manifestDigest ? "Untagged image" : "Private image"));
}

const idOf = (image) => image.manifestDigest ?? image.id;

function chunkMap({ local }) {
  if (!local) return note("Not on this node");
  const square = (index) => `M${(index % MAP_COLUMNS) * 6} ${Math.floor(index / MAP_COLUMNS) * 6}h5v5h-5z`;
  const layer = (style, matches) =>
    svg("path", { class: style, d: local.cells.map((cell, index) => (matches(cell) ? square(index) : "")).join("") });
  const rows = Math.max(1, Math.ceil(local.cells.length / MAP_COLUMNS));
  return [
    svg("svg", { class: "map", viewBox: `0 0 ${MAP_COLUMNS * 6} ${rows * 6 + 2}`, "aria-hidden": true },
      layer("track", (cell) => cell === 0),
      layer("good partial", (cell) => cell > 0 && cell < 100),
      layer("good full", (cell) => cell === 100)),
    note(`${number(local.residentChunks)} of ${count(local.chunks, "chunk")}`,
      ` (${percent(local.residentChunks, local.chunks)})`),
  ];
}

/** `nodeCount` counts the nodes that have any of the image, not the cluster's. */
function copies({ nodeCount, completeCount }) {
  const partial = nodeCount - completeCount;
  if (completeCount === 0) return `Partial on ${count(partial, "node")}`;
  return `Complete on ${count(completeCount, "node")}${partial > 0 ? `, partial on ${number(partial)}` : ""}`;
}

function retained({ copies: held, reason }) {
  const state = held === 0 ? "Not retained" : `Retained: ${held} ${held === 1 ? "copy" : "copies"}`;
  return note(reason ? `${state} (${words(reason)})` : state);
}

const readiness = (entry) => `Ready on ${number(entry.completeCount)} of ${count(entry.nodeCount, "selected node")}`;

function holders({ nodes, nodeCount }, summary, describe) {
  const listed = nodes.slice(0, MAX_LISTED_NODES);
  return details(summary,
    listed.map((holder) => [holder.node, describe(holder)]),
    nodeCount > listed.length && note(`${number(nodeCount - listed.length)} more: chunkctl images --cluster IMAGE`));
}

const imageTable = new PagedTable({
  section: "#images",
  pageSize: 8,
  whenEmpty: "No images yet.",
  text: (image) => [nameOf(image), ...image.references, idOf(image)].join(" "),
  columns: [
    {
      title: "Image",
      style: "name",
      key: nameOf,
      cell: (image) => [html("strong", {}, nameOf(image)), note(html("code", {}, shortDigest(idOf(image))))],
    },
    {
      title: "Size",
      style: "number",
      key: (image) => image.registryBytes ?? image.rawBytes ?? 0,
      cell: (image) => (image.nodes ? bytes(image.registryBytes ?? image.rawBytes) : "–"),
    },
    {
      title: "In the cluster",
      style: "name",
      key: (image) => image.nodeCount ?? 0,
      cell: (image) => [
        image.nodes ? holders(image, copies(image), (holder) => percent(holder.residentBytes, image.rawBytes)) : "–",
        image.retention && retained(image.retention),
      ],
    },
    { title: "Chunks on this node", style: "graphic", cell: chunkMap },
  ],
});

function preheatState({ state, reason, residentBytes, rawBytes }) {
  return `${words(state)}, ${reason ?? percent(residentBytes, rawBytes || 1)}`;
}

const preheatTable = new PagedTable({
  section: "#preheat",
  pageSize: 8,
  columns: [
    {
      title: "Image",
      style: "name",
      cell: (entry) => [
        html("strong", {}, shortReference(entry.reference ?? "Private image"), " "),
        entry.failedCount > 0 && badge("bad", `failed on ${count(entry.failedCount, "node")}`),
      ],
    },
    { title: "Nodes", style: "name", cell: (entry) => holders(entry, readiness(entry), preheatState) },
    { title: "Progress", style: "graphic", cell: ({ progress }) => [bar("good", progress), note(percent(progress, 1))] },
  ],
});

/** Local images come first. They appear even before a survey of the cluster includes them. */
function drawImages() {
  const images = new Map(clusterImages.map((image) => [idOf(image), image]));
  for (const local of localImages) images.set(idOf(local), { ...local, ...images.get(idOf(local)), local });
  const rank = (image) => (image.local ? 0 : image.manifestDigest ? 1 : 2);
  imageTable.show([...images.values()].sort((a, b) =>
    rank(a) - rank(b) || compare(nameOf(a), nameOf(b)) || compare(idOf(a), idOf(b))));
}

export function showImages(cluster) {
  clusterImages = cluster.images;
  drawImages();
  find("#preheat").hidden = cluster.preheat.length === 0;
  preheatTable.show(cluster.preheat);
}

export function showResidency(residency) {
  localImages = residency.images;
  drawImages();
}

export function showDownloads({ downloads = [] }) {
  find("#downloads").hidden = downloads.length === 0;
  const left = (row) => (row.isRetrying ? badge("warning", "Retrying") : row.secondsLeft ? seconds(row.secondsLeft) : "–");
  render(find("#downloads .content"), table([
    { title: "Name", style: "name", cell: (row) => shortReference(row.reference) },
    { title: "Progress", cell: (row) => bar("peer", row.doneBytes / row.totalBytes) },
    { title: "Done", style: "number", cell: (row) => `${bytes(row.doneBytes)} of ${bytes(row.totalBytes)}` },
    { title: "From", cell: (row) => (row.source === "both" ? "peers and origin" : row.source ?? "–") },
    { title: "Time left", cell: left },
    { title: "Last error", cell: (row) => row.lastError ?? "–" },
  ], downloads));
}
