// Polls chunkctl and passes each response to the sections that show it.
import { badge, find, html, render } from "./dom.js";
import { showDownloads, showImages, showResidency } from "./images.js";
import { showNodes, showOverview, showStarts } from "./nodes.js";
import { showBlocked, showEvents, showMisses } from "./reads.js";
import { showHistory, showZones } from "./traffic.js";

/** Longer than the slowest survey of the cluster. */
const REQUEST_TIMEOUT_MS = 60_000;

/** The last failure of each query that is failing. */
const failures = new Map();
let isPaused = false;

/** Session storage belongs to one tab and port. A cookie would be sent to every other server on localhost. */
function takeToken() {
  const token = /^#token=(\w+)/.exec(location.hash)?.[1];
  if (!token) return;
  sessionStorage.setItem("token", token);
  history.replaceState(null, "", location.pathname);
}

async function request(query) {
  const response = await fetch(`api/${query}`, {
    headers: { Authorization: `Bearer ${sessionStorage.getItem("token")}` },
    signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
  }).catch(() => {
    throw new Error("chunkctl ui is not responding; check that it and the port forwarding are still running");
  });
  find("main").hidden = response.status === 401;
  const body = await response.json();
  if (!response.ok) throw new Error([body.message, body.hint].filter(Boolean).join("; "));
  return body;
}

function showStatus() {
  const [tone, text] = isPaused ? ["warning", "Paused"] : failures.size > 0 ? ["bad", "Out of date"] : ["good", "Live"];
  render(find("#status"), badge(tone, text));
  render(find("#pause"), isPaused ? "Resume" : "Pause");
  render(find("#errors"), [...new Set(failures.values())].map((message) => html("p", {}, `Cannot update: ${message}`)));
}

const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Each query has its own loop, so a slow survey of the cluster does not delay the local sections. */
async function poll(query, intervalMs, ...views) {
  for (;;) {
    while (isPaused || document.hidden) await sleep(200);
    const start = performance.now();
    try {
      const reply = await request(query);
      if (!isPaused) views.forEach((view) => view(reply));
      failures.delete(query);
    } catch (error) {
      failures.set(query, error.message);
    }
    showStatus();
    // An expensive query is repeated less often.
    await sleep(failures.has(query) ? 1000 : Math.max(intervalMs, performance.now() - start));
  }
}

function setTheme(theme) {
  find("#theme").value = theme;
  document.documentElement.dataset.theme = theme;
  localStorage.setItem("theme", theme);
}

find("#theme").addEventListener("change", (event) => setTheme(event.target.value));
find("#pause").addEventListener("click", () => {
  isPaused = !isPaused;
  showStatus();
});
addEventListener("hashchange", takeToken);
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  find("#nodes input").focus();
});

setTheme(localStorage.getItem("theme") ?? "system");
takeToken();
poll("cluster", 3000, showOverview, showZones, showHistory, showImages, showNodes);
poll("residency", 1000, showResidency, showDownloads, showStarts);
poll("faults", 1000, showBlocked);
poll("spans", 3000, showMisses);
poll("events", 3000, showEvents);
