// Numbers and names as the page displays them.

export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
export const number = (value) => value.toLocaleString("en-US");
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const time = (unixSeconds) => new Date(unixSeconds * 1000).toLocaleTimeString("en-GB");
export const shortDigest = (digest) => digest.replace("sha256:", "").slice(0, 12);

/** As in Wording.swift. */
const PHRASES = new Map(Object.entries({
  graduated: "download completed",
  integrityGap: "mounts tainted",
  complaint: "corruption reported",
  gateConnected: "chunkgate connected",
  gateLost: "chunkgate disconnected",
  gateRestarted: "chunkgate restarted",
  imageStranded: "image cannot be completed",
  verifyFailed: "verification failed",
  integrity_gap: "mounts tainted",
  gate_unavailable: "chunkgate disconnected",
  image_stranded: "image cannot be completed",
  circuit_open: "registry skipped after repeated failures",
  describing: "loading metadata",
  locating: "finding peers",
  backingOff: "waiting to retry",
  makingRoom: "freeing disk space",
}));

/** Turns an identifier such as `peerJoined` or `not_asked` into words. */
export const words = (code) => PHRASES.get(code) ?? code.replace(/(?<=[a-z])(?=[A-Z])|_/g, " ").toLowerCase();

/** How an image was pulled. */
export const pulled = (method) =>
  ({ lazy: "lazily", full: "in full", containerd: "by containerd", mirror: "through the mirror" })[method] ?? "–";

export const isPinnedModel = (reference) => reference.startsWith("hf://") && reference.includes("@sha256:");

/** Shortens the commit and the digest of an `hf://` reference, as the command line does. */
export function shortReference(text) {
  if (!text.startsWith("hf://")) return text;
  return text
    .replace(/(@[^@]+)@sha256:[0-9a-f]{64}/, "$1")
    .replace(/@((?:sha256:)?[0-9a-f]{8})(?:[0-9a-f]{56}|[0-9a-f]{32})\b/, "@$1…");
}

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power === 0 || scaled >= 100 ? 0 : 1)} ${units[power]}`;
}

export function seconds(value) {
  if (value < 0.001) return `${Math.round(value * 1e6)} µs`;
  return value < 1 ? `${(value * 1000).toFixed(1)} ms` : `${value.toFixed(2)} s`;
}

/** Rounds down, as chunkctl does, but never to 0%, which would claim that something is empty. */
export function percent(part, whole) {
  if (!whole) return "–";
  const share = (100 * part) / whole;
  return share > 0 && share < 1 ? "<1%" : `${Math.min(100, Math.floor(share))}%`;
}
