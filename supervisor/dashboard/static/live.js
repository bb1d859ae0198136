// Refreshes a page in place. It changes only the nodes that differ, so that focus, selection, scroll position and open
// details stay. Every page also works without this script; the user then has to reload it.
//
//   <body data-refresh="2">   seconds between two refreshes
//   <... id="x" data-live>    an element that is updated from the new page
//
// It pauses while the window is hidden, and while the user types, selects text, or has filled in a field or checked a box
// in a live element. It also waits while the pointer moves over a table, so that no row slips away under a click.
import { Idiomorph } from "./idiomorph.js";

const seconds = Number(document.body.dataset.refresh);
const notice = document.getElementById("stale");
const indicator = document.getElementById("live");
const ANSWER_MS = 15_000;
const POINTING_MS = 1_000;
let failures = 0;
let frozen = false;
let pointedAt = -Infinity;

// The user decides whether a <details> is open, not the new page.
const callbacks = { beforeAttributeUpdated: (name, node) => !(name === "open" && node.matches("details")) };

function busy() {
  const active = document.activeElement;
  const typing = active && active.closest("[data-live]") && active.matches("input:not([type=checkbox]), select, textarea");
  const marked = document.getSelection();
  const reading = marked && !marked.isCollapsed && marked.anchorNode?.parentElement?.closest("[data-live]");
  const chosen = document.querySelector("[data-live] input[type=checkbox]:checked");
  const fields = document.querySelectorAll("[data-live] input:not([type=checkbox], [type=hidden]), [data-live] textarea");
  const filled = [...fields].some((field) => field.value !== field.defaultValue);
  const options = document.querySelectorAll("[data-live] select[name=from_step] option:checked");
  const picked = [...options].some((option) => !option.defaultSelected);
  return frozen || picked || document.hidden || typing || reading || chosen || filled;
}

async function refresh() {
  const signal = AbortSignal.timeout(ANSWER_MS);
  const answer = await fetch(location.href, { headers: { accept: "text/html" }, redirect: "manual", signal });
  if (answer.type === "opaqueredirect") location.reload(); // the session has ended: show the login page
  if (!answer.ok && answer.status !== 503) throw new Error(answer.status);
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  while (performance.now() - pointedAt < POINTING_MS) await new Promise((wake) => setTimeout(wake, 200));
  if (busy()) return;
  if (page.body.dataset.page !== document.body.dataset.page) {
    // The new page has another template: an error has begun or ended.
    if (answer.ok) location.reload();
    else throw new Error(answer.status);
    return;
  }
  document.dispatchEvent(new CustomEvent("fetched", { detail: page }));
  const focused = document.activeElement;
  for (const part of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(part.id);
    if (fresh) Idiomorph.morph(part, fresh, { morphStyle: "outerHTML", ignoreActiveValue: true, callbacks });
  }
  // Some browsers drop the focus of a row that has moved.
  if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
  document.dispatchEvent(new Event("refreshed"));
}

async function again() {
  if (!busy()) {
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
  setTimeout(again, seconds * 1000 * Math.min(8, 2 ** failures));
}

function showState() {
  if (!indicator) return;
  const state = frozen ? "frozen" : !notice.hidden ? "stale" : busy() ? "held" : "live";
  if (indicator.dataset.state !== state) indicator.dataset.state = indicator.textContent = state;
  indicator.hidden = false;
}

if (seconds > 0) {
  setTimeout(again, seconds * 1000);
  showState();
  indicator?.addEventListener("click", () => (frozen = !frozen));
  for (const name of ["click", "input", "focusin", "visibilitychange"]) document.addEventListener(name, showState);
  document.addEventListener("pointermove", (event) => {
    if (event.target.closest("[data-live] tbody")) pointedAt = performance.now();
  });
}

// A long command goes on in parts. The pause lets the browser draw how far it is.
const unfinished = document.querySelector("form[data-go-on]");
if (unfinished && performance.getEntriesByType("navigation")[0].type !== "back_forward") {
  const timer = setTimeout(() => unfinished.submit(), 200);
  addEventListener("beforeunload", () => clearTimeout(timer));
}
