// Refreshes a page in place. It changes only the nodes that differ, so that focus, selection, scroll position and open
// details stay. Every page also works without this script; the user then has to reload it.
//
//   <body data-refresh="2">   seconds between two refreshes
//   <... id="x" data-live>    an element that is updated from the new page
//   <... data-pending>        in the new page: it has no content yet, so the element keeps what it shows
//
// It pauses while the window is hidden, and while the user types, selects text, or has filled in a field or checked a box
// in a live element. It also waits while the pointer moves over a table, so that no row slips away under a click.
import { update } from "./update.js";

let refreshSeconds = Number(document.body.dataset.refresh);
const notice = document.getElementById("stale");
const indicator = document.getElementById("live");
const RESPONSE_TIMEOUT_MS = 15_000;
const POINTER_IDLE_MS = 1_000;
let failures = 0;
let frozen = false;
let pointedAt = -Infinity;

function isPaused() {
  const active = document.activeElement;
  const typing = active && active.closest("[data-live]") && active.matches("input:not([type=checkbox]), select, textarea");
  const selection = document.getSelection();
  const reading = selection && !selection.isCollapsed && selection.anchorNode?.parentElement?.closest("[data-live]");
  const checkedBox = document.querySelector("[data-live] input[type=checkbox]:checked");
  const fields = document.querySelectorAll("[data-live] input:not([type=checkbox], [type=hidden]), [data-live] textarea");
  const filled = [...fields].some((field) => field.value !== field.defaultValue);
  const options = document.querySelectorAll("[data-live] select:is([name=from_step], [name=kind]) option:checked");
  const picked = [...options].some((option) => !option.defaultSelected);
  return frozen || picked || document.hidden || typing || reading || checkedBox || filled;
}

async function refresh() {
  const signal = AbortSignal.timeout(RESPONSE_TIMEOUT_MS);
  const headers = { accept: "text/html", "x-live-refresh": "1" };
  const response = await fetch(location.href, { headers, redirect: "manual", signal });
  if (response.type === "opaqueredirect") location.reload(); // the session has ended: show the login page
  if (!response.ok && response.status !== 503) throw new Error(response.status);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  while (performance.now() - pointedAt < POINTER_IDLE_MS) await new Promise((resolve) => setTimeout(resolve, 200));
  if (isPaused()) return;
  if (page.body.dataset.page !== document.body.dataset.page) {
    // The new page has another template: an error has begun or ended.
    if (response.ok) location.reload();
    else throw new Error(response.status);
    return;
  }
  // The forms keep the id of their page, so that a refresh between two clicks does not make them two submissions.
  // forms.js renews it after a submission.
  const submission = document.querySelector("input[name=submission]")?.value;
  if (submission) for (const field of page.querySelectorAll("input[name=submission]")) field.value = submission;
  document.dispatchEvent(new CustomEvent("fetched", { detail: page }));
  for (const part of document.querySelectorAll("[data-live]")) {
    const newPart = page.getElementById(part.id);
    if (newPart && !("pending" in newPart.dataset)) update(part, newPart);
  }
  refreshSeconds = Number(page.body.dataset.refresh) || refreshSeconds;
  document.dispatchEvent(new Event("refreshed"));
}

async function refreshLoop() {
  if (!isPaused()) {
    try {
      await refresh();
      failures = 0;
      notice.hidden = true;
    } catch {
      failures += 1;
      notice.hidden = failures < 2;
    }
  }
  showState();
  setTimeout(refreshLoop, refreshSeconds * 1000 * Math.min(8, 2 ** failures));
}

function showState() {
  if (!indicator) return;
  const state = frozen ? "frozen" : !notice.hidden ? "stale" : isPaused() ? "held" : "live";
  if (indicator.dataset.state !== state) indicator.dataset.state = indicator.textContent = state;
  indicator.hidden = false;
}

if (refreshSeconds > 0) {
  setTimeout(refreshLoop, refreshSeconds * 1000);
  showState();
  indicator?.addEventListener("click", () => (frozen = !frozen));
  for (const name of ["click", "input", "focusin", "visibilitychange"]) document.addEventListener(name, showState);
  document.addEventListener("pointermove", (event) => {
    if (event.target.closest("[data-live] tbody")) pointedAt = performance.now();
  });
}

// A long command goes on in parts. The pause lets the browser draw how far it is.
const continueForm = document.querySelector("form[data-go-on]");
if (continueForm && performance.getEntriesByType("navigation")[0].type !== "back_forward") {
  const timer = setTimeout(() => continueForm.submit(), 200);
  addEventListener("beforeunload", () => clearTimeout(timer));
}
