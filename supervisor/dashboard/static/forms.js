// Keeps forms right across the browser's history and tabs. The dashboard and Django's admin both load it.
//
//   <... data-posted="/jobs?kind=k">   this page answers a POST, so the history gets this address in its place
//   <form data-origin="/jobs?kind=k">  the same for a question, at the moment it is answered
//
// So Back and Reload never send a form again. They lead to the page on which the operator began.
// A redirect could not do that, because the server would have to keep what was typed, even during an outage.
const DOUBLE_CLICK_MS = 1_000;
const ABANDONED_MS = 60_000;
let isLeaving = false;
let renewal;

// A page whose form has been sent is still here: the answer went to another tab, or the user has stopped loading it.
// The next click is a new submission.
function renewIdAfter(delayMs) {
  clearTimeout(renewal);
  renewal = setTimeout(() => {
    isLeaving = false;
    const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
    for (const field of document.querySelectorAll("input[name=submission]")) field.value = id;
  }, delayMs);
}

// Browsers restore the values of fields by position, so after Back a value could land in another row.
function forbidRestoring(page) {
  for (const field of page.querySelectorAll("input[name=submission]")) field.form?.setAttribute("autocomplete", "off");
}

const posted = document.querySelector("[data-posted]");
if (posted) history.replaceState(null, "", posted.dataset.posted);
forbidRestoring(document);
document.addEventListener("fetched", (event) => forbidRestoring(event.detail));

document.addEventListener("submit", (event) => {
  if (event.target.method !== "post" || event.submitter?.formMethod === "dialog") return;
  if (event.target.dataset.origin) history.replaceState(null, "", event.target.dataset.origin);
  if (!isLeaving) renewIdAfter(DOUBLE_CLICK_MS);
});

// While this tab waits for the answer, another click is the same submission.
addEventListener("beforeunload", () => {
  isLeaving = true;
  renewIdAfter(ABANDONED_MS);
});

// A page from the back/forward cache has a used id, and may no longer belong to its address.
addEventListener("pageshow", (event) => {
  if (event.persisted) location.reload();
});
