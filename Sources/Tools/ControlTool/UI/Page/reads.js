// What happens on this node: blocked reads, slow misses with their waterfall, and events.
import { PagedTable, badge, bar, empty, find, html, note, render, table } from "./dom.js";
import { number, seconds, shortDigest, shortReference, time, words } from "./format.js";

// Blocked reads

const blockedTable = new PagedTable({
  section: "#reads",
  pageSize: 10,
  whenEmpty: "No reader is waiting.",
  columns: [
    { title: "Waiting", style: "short", cell: (read) => badge("warning", seconds(read.blockedSeconds)) },
    { title: "Process", style: "name", cell: (read) => [read.command ?? "unknown", read.pid > 0 && ` (${read.pid})`] },
    { title: "Container", cell: (read) => read.container?.slice(0, 12) ?? "–" },
    { title: "Image", style: "name", cell: (read) => shortReference(read.image ?? shortDigest(read.blob ?? "–")) },
    { title: "Chunk", style: "number", cell: (read) => read.chunk },
    { title: "Step", cell: (read) => [words(read.step), read.attempts > 1 && `, attempt ${read.attempts}`] },
    { title: "Source", style: "name", cell: (read) => [read.source ?? "–", note(read.secondSource)] },
  ],
});

export function showBlocked({ blocked, isCut }) {
  render(find("#reads h2 small"), "on this node", isCut && "; only the longest waits are listed");
  blockedTable.show(blocked);
}

// Slow misses

let misses = [];
/** The miss that the user chose. It stays on screen after the agent has dropped it. */
let chosen;
const shown = () => chosen ?? misses[0];

/** Converts a trace's times to seconds since its first span. Nanoseconds since 1970 do not fit a Number. */
function missOf({ traceId, spans: records, dropped }) {
  const origin = records.map((span) => BigInt(span.startUnixNanoseconds)).reduce((a, b) => (a < b ? a : b));
  const since = (nanoseconds) => Number(BigInt(nanoseconds) - origin) / 1e9;
  const spans = records
    .map((span) => ({ ...span, start: since(span.startUnixNanoseconds), end: since(span.endUnixNanoseconds) }))
    .sort((a, b) => a.start - b.start || b.end - a.end);
  const duration = Math.max(1e-9, ...spans.map((span) => span.end));
  // A reader that joins a running read-ahead waits for less than the whole trace.
  const root = spans.find(isMiss);
  return { traceId, spans, dropped, duration, root, waited: root.end - root.start, unixSeconds: Number(origin) / 1e9 };
}

/** A relay is a peer's miss that this node fetched. */
const isMiss = (span) => span.name === "miss" || span.name === "relay";
const attribute = (span, name) => String(span.attributes[`chunkd.${name}`] ?? "");

function spanTitle(span) {
  const titles = {
    miss: "Reader waits",
    relay: "Fetch for a peer",
    ask: `Request to ${attribute(span, "source")}`,
    fill: "Verify and write",
    serve: `Serve ${attribute(span, "peer")}`,
  };
  return titles[span.name] ?? span.name;
}

function spanTone(span) {
  if (span.isError) return "bad";
  return (span.name === "ask" && /^(peer|registry|store)/.exec(attribute(span, "source"))?.[0]) || "neutral";
}

function waterfall({ traceId, spans, dropped, duration }) {
  const columns = [
    { title: "Step", style: "name", cell: spanTitle },
    { title: "Result", cell: (span) => badge(span.isError ? "bad" : "neutral", words(span.result)) },
    {
      title: `0 to ${seconds(duration)}`,
      style: "graphic",
      cell: (span) => bar(spanTone(span), (span.end - span.start) / duration, span.start / duration),
    },
    { title: "Duration", style: "number", cell: (span) => seconds(span.end - span.start) },
  ];
  return [
    table(columns, spans),
    html("p", { class: "footer" },
      note(dropped > 0 && `${number(dropped)} more steps were not kept. `, "To see a peer's side, run there:"),
      html("code", {}, `chunkctl spans --trace ${traceId}`)),
  ];
}

function missButton(miss) {
  const onclick = () => {
    chosen = miss;
    drawMisses();
  };
  const image = attribute(miss.root, "image.repository") || shortDigest(attribute(miss.root, "blob"));
  return html("button", { onclick, "aria-pressed": miss.traceId === shown().traceId },
    `${image}, chunk ${attribute(miss.root, "chunk")}`);
}

const missTable = new PagedTable({
  section: "#misses",
  pageSize: 6,
  whenEmpty: "No recent misses.",
  columns: [
    { title: "Time", style: "short", cell: (miss) => time(miss.unixSeconds) },
    { title: "Miss", style: "name", cell: missButton },
    { title: "Waited", style: "number", cell: (miss) => seconds(miss.waited) },
  ],
});

function drawMisses() {
  missTable.show(misses);
  render(find("#waterfall"), shown() ? waterfall(shown()) : empty("The steps of a miss appear here."));
}

export function showMisses({ traces }) {
  misses = traces.filter((trace) => trace.spans.some(isMiss)).map(missOf).sort((a, b) => b.waited - a.waited);
  drawMisses();
}

// Events

function eventTone({ kind }) {
  if (/Failed|Quarantined|Rejected|Died|Lost|Gap|Stranded|complaint/.test(kind)) return "bad";
  return /Suspected|Refused|Restarted|draining/.test(kind) ? "warning" : "neutral";
}

function eventTime({ unixSeconds }) {
  const date = new Date(unixSeconds * 1000).toDateString();
  return [time(unixSeconds), date !== new Date().toDateString() && note(date)];
}

const eventTable = new PagedTable({
  section: "#events",
  pageSize: 10,
  whenEmpty: "No events yet.",
  text: (event) => [words(event.kind), event.subject, event.detail].join(" "),
  columns: [
    { title: "Time", style: "short", cell: eventTime },
    {
      title: "Event",
      style: "short",
      cell: (event) => [badge(eventTone(event), words(event.kind)), event.count > 1 && `× ${number(event.count)}`],
    },
    { title: "Subject", style: "name", cell: (event) => shortReference(event.subject) },
    { title: "Detail", style: "name", cell: (event) => (event.kind === "sourceFailed" ? words(event.detail) : event.detail) },
  ],
});

export function showEvents({ events }) {
  eventTable.show(events.toReversed());
}
