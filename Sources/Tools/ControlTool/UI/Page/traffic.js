// The two charts: downloads over time, and the flows from sources to zones.
import { compare, details, empty, find, html, note, render, svg, table } from "./dom.js";
import { bytes, count, percent, sum, time } from "./format.js";

const SOURCES = [
  { field: "registryBytes", tone: "registry", name: "Registry" },
  { field: "storeBytes", tone: "store", name: "Buckets" },
  { field: "peerBytes", tone: "peer", name: "Peers" },
];
const SAMPLE_SECONDS = 10;
const MIN_SAMPLES = 12;
const HEIGHT = 190;
/** Further zones are drawn as one. */
const MAX_ZONES = 5;

const downloaded = (traffic) => sum(SOURCES, (source) => traffic[source.field]);

// Downloads over time

const chart = find("#history");
let allSamples = [];
/** The start of the interval under the pointer or the keyboard's cursor. */
let selected;

function visibleSamples() {
  const range = find("#range").value;
  if (range !== "auto") return allSamples.slice(-Number(range));
  const first = allSamples.findIndex((sample) => downloaded(sample) > 0);
  return allSamples.slice(-Math.max(MIN_SAMPLES, allSamples.length - first));
}

function axes(samples, peak, { x, y }) {
  const [left, right] = [x(0), x(samples.length)];
  return [
    [0, 0.5, 1].map((level) => [
      svg("line", { x1: left, x2: right, y1: y(level), y2: y(level) }),
      svg("text", { x: left - 8, y: y(level) + 4, "text-anchor": "end" }, `${bytes(peak * level / SAMPLE_SECONDS)}/s`),
      svg("text", { x: right + 8, y: y(level) + 4 }, percent(level, 1)),
    ]),
    ["start", "middle", "end"].map((anchor, half) => {
      const index = (samples.length * half) / 2;
      const text = time(samples[0].unixSeconds + index * SAMPLE_SECONDS);
      return svg("text", { x: x(index), y: y(0) + 18, "text-anchor": anchor }, text);
    }),
  ];
}

function column(sample, index, peak, { x, y }) {
  const step = x(1) - x(0);
  let top = 0;
  const parts = SOURCES.map(({ field, tone }) => {
    const share = sample[field] / peak;
    top += share;
    return svg("rect", { class: tone, x: x(index + 0.15), width: step * 0.7, y: y(top), height: y(0) - y(share) });
  });
  const style = sample.unixSeconds === selected ? "cursor selected" : "cursor";
  return svg("g", { "data-time": sample.unixSeconds }, parts,
    svg("rect", { class: style, x: x(index), width: step, y: y(1), height: y(0) - y(1) }));
}

/** The share that came from peers. Intervals without downloads are gaps. */
function shareLine(samples, { x, y }) {
  const points = samples.map((sample, index) =>
    downloaded(sample) > 0 && { cx: x(index + 0.5), cy: y(sample.peerBytes / downloaded(sample)) });
  const steps = points.map((point, index) => (point ? `${points[index - 1] ? "L" : "M"}${point.cx} ${point.cy}` : ""));
  const ends = points.filter((point, index) => point && !(points[index - 1] && points[index + 1]));
  return [
    svg("path", { class: "share", d: steps.join("") }),
    ends.map((point) => svg("circle", { class: "share", r: 2.5, ...point })),
  ];
}

function legend(samples) {
  const chosen = samples.find((sample) => sample.unixSeconds === selected);
  const counted = chosen ? [chosen] : samples;
  const total = (field) => sum(counted, (sample) => sample[field]);
  const entry = (tone, name, value) => html("span", { class: `swatch ${tone}` }, `${name} `, html("strong", {}, value));
  return html("div", { class: "footer", "aria-live": chosen ? "polite" : "off" },
    SOURCES.filter(({ tone, field }) => tone !== "store" || total(field) > 0)
      .map(({ tone, name, field }) => entry(tone, name, bytes(total(field)))),
    entry("share", "Share from peers", percent(total("peerBytes"), sum(counted, downloaded))),
    chosen && note(`${time(selected)} to ${time(selected + SAMPLE_SECONDS)}`));
}

function drawHistory() {
  const samples = visibleSamples();
  const largest = Math.max(0, ...samples.map(downloaded));
  if (largest === 0) return render(chart, empty("No recent downloads."));
  const peak = SAMPLE_SECONDS * 2 ** Math.ceil(Math.log2(largest / SAMPLE_SECONDS));
  const width = Math.max(chart.clientWidth - 112, 1);
  const height = find("#zones svg")?.clientHeight || HEIGHT;
  const scale = { x: (index) => 70 + (width * index) / samples.length, y: (share) => 8 + (height - 30) * (1 - share) };
  render(chart,
    svg("svg", { height, "aria-hidden": true },
      axes(samples, peak, scale),
      samples.map((sample, index) => column(sample, index, peak, scale)),
      shareLine(samples, scale)),
    legend(samples));
}

function select(unixSeconds) {
  selected = unixSeconds;
  drawHistory();
}

chart.addEventListener("pointerover", (event) => select(Number(event.target.closest("g")?.dataset.time ?? selected)));
chart.addEventListener("pointerleave", () => select());
chart.addEventListener("blur", () => select());
chart.addEventListener("keydown", (event) => {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (!step) return;
  const times = visibleSamples().map((sample) => sample.unixSeconds);
  select(times.includes(selected) ? (times[times.indexOf(selected) + step] ?? selected) : times.at(-1));
});
find("#range").addEventListener("change", drawHistory);
addEventListener("resize", drawHistory);

export function showHistory(cluster) {
  allSamples = cluster.history;
  drawHistory();
}

// Flows between zones

const zoneName = (zone) => (zone ? `Zone ${zone}` : "No zone");
const volume = (flows) => sum(flows, (flow) => flow.bytes);

/** Adds up the flows that have the same ends. */
function merge(flows) {
  const groups = Map.groupBy(flows.filter((flow) => flow.bytes > 0), (flow) => JSON.stringify([flow.from, flow.to]));
  return [...groups.values()].map((group) => ({ ...group[0], bytes: volume(group) }))
    .sort((a, b) => compare(a.from, b.from) || compare(a.to, b.to));
}

function flowsOf({ nodes, zoneTraffic }, name) {
  const external = SOURCES.filter((source) => source.tone !== "peer").flatMap(({ name: from, tone, field }) =>
    nodes.map((node) => ({ from, to: name(node.zone), tone, bytes: node.counters.traffic[field] })));
  const internal = zoneTraffic.map((flow) => ({ ...flow, from: name(flow.from), to: name(flow.to), tone: "peer" }));
  return [...merge(external), ...merge(internal)];
}

/** Stacks the flows by their `from` or `to` end, leaving room for each end's label. */
function stack(flows, end, thickness) {
  const groups = [...Map.groupBy(flows, (flow) => flow[end])];
  if (end === "to") groups.sort(([a], [b]) => compare(a, b));
  const tops = new Map();
  let bottom = 0;
  const ends = groups.map(([name, members]) => {
    const height = sum(members, thickness);
    const slot = Math.max(height + 10, 32);
    const y = bottom + (slot - height) / 2;
    members.forEach((flow, index) => tops.set(flow, y + sum(members.slice(0, index), thickness)));
    bottom += slot;
    return { name, y, height, tone: end === "to" ? "neutral" : members[0].tone, bytes: volume(members) };
  });
  return { ends, tops, bottom };
}

function flowChart(flows, nodeCounts) {
  const total = volume(flows);
  const thickness = (flow) => Math.max(1, ((HEIGHT - 40) * flow.bytes) / total);
  const [sources, targets] = ["from", "to"].map((end) => stack(flows, end, thickness));
  const [left, middle, right, width] = [120, 220, 320, 456];
  const ribbon = (flow) => {
    const [a, b, t] = [sources.tops.get(flow), targets.tops.get(flow), thickness(flow)];
    const curve = (from, to, x) => `C${middle} ${from} ${middle} ${to} ${x} ${to}`;
    const d = `M${left} ${a}${curve(a, b, right)}v${t}${curve(b + t, a + t, left)}z`;
    return svg("path", { class: `flow ${flow.tone}`, d },
      svg("title", {}, `${flow.from} → ${flow.to}: ${bytes(flow.bytes)}`));
  };
  const marker = ({ name, y, height, tone }, x, detail) => {
    const place = x < middle ? { x: x - 6, "text-anchor": "end" } : { x: x + 12 };
    // Zone names tend to differ at the end.
    const short = name.length > 16 ? `…${name.slice(-14)}` : name;
    return svg("g", {}, svg("title", {}, name),
      svg("rect", { class: tone, x, y, width: 6, height }),
      svg("text", { class: "label", y: y + height / 2 - 2, ...place }, short),
      svg("text", { y: y + height / 2 + 12, ...place }, detail));
  };
  const height = Math.max(sources.bottom, targets.bottom, HEIGHT);
  return svg("svg", { viewBox: `0 0 ${width} ${height}`, height, "aria-hidden": true },
    flows.map(ribbon),
    sources.ends.map((end) => marker(end, left - 6, `sent ${bytes(end.bytes)}`)),
    targets.ends.map((end) => marker(end, right, `${bytes(end.bytes)}, ${count(nodeCounts(end.name), "node")}`)));
}

function wireTable(zones) {
  const amount = (title, value) => ({ title, style: "number", cell: (zone) => bytes(value(zone)) });
  return zones.length > 0 && table([
    { title: "Zone", cell: (zone) => zone.zone || "–" },
    amount("From registries", (zone) => zone.originBytes),
    amount("Same zone", (zone) => zone.sameZoneBytes),
    amount("Other zones", (zone) => zone.otherZoneBytes),
  ], zones.slice(0, 100));
}

export function showZones(cluster) {
  const hasZones = new Set(cluster.nodes.map((node) => node.zone)).size > 1;
  find("#zones").parentElement.hidden = !hasZones;
  chart.parentElement.classList.toggle("wide", hasZones);
  const all = flowsOf(cluster, zoneName).sort((a, b) => b.bytes - a.bytes);
  if (all.length === 0) return render(find("#zones"), empty("No traffic yet."));
  const largest = [...Map.groupBy(cluster.nodes, (node) => node.zone)]
    .sort(([, a], [, b]) => b.length - a.length).slice(0, MAX_ZONES).map(([zone]) => zone);
  const name = (zone) => (largest.includes(zone) ? zoneName(zone) : "Other zones");
  const crossing = volume(cluster.zoneTraffic.filter((flow) => flow.from !== flow.to));
  const listed = all.slice(0, 100);
  render(find("#zones"),
    flowChart(flowsOf(cluster, name), (zone) => cluster.nodes.filter((node) => name(node.zone) === zone).length),
    wireTable(cluster.zones),
    details(`${bytes(crossing)} of peer traffic crossed zones, before compression`,
      listed.map((flow) => [`${flow.from} → ${flow.to}`, bytes(flow.bytes)]),
      all.length > listed.length && note(`and ${count(all.length - listed.length, "smaller flow")}`)));
}
