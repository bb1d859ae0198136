// The keyboard. templates/keys.html lists the keys.
//
//   <... data-key="r">     the key follows this link, or moves the focus to this field or to this button of a form
//   <... data-key="g j">   the same for two keys, one after the other
//
// No key sends a command by itself: a button of a form always needs Enter too.
const SETTING = "pg-supervisor-keys";
const enabledBox = document.getElementById("use-keys");
const help = document.getElementById("help");
let prefix = "";

function moveBy(step) {
  const target = (row) => row.querySelector("a, button, summary");
  const rows = [...document.querySelectorAll("main tbody tr")].filter(target);
  const currentIndex = rows.indexOf(document.activeElement.closest("tr"));
  const row = rows[currentIndex < 0 ? 0 : currentIndex + step];
  if (row) target(row).focus();
  return row;
}

// Returns what the key has acted on, if it means something here.
function press(key) {
  if (key === "j" || key === "k") return moveBy(key === "j" ? 1 : -1);
  const selector = `[data-key="${CSS.escape(key)}"]`;
  const inRow = document.activeElement.closest("tr")?.querySelector(selector);
  const element = inRow ?? document.querySelector(`${selector}:not(tbody *)`);
  if (element?.matches("a, [type=checkbox], [type=button]")) element.click();
  else element?.focus();
  return element;
}

document.addEventListener("keydown", (event) => {
  // Many keyboards need AltGr or Option for signs such as [ and #.
  const isSymbol = /^[^a-z0-9]$/i.test(event.key);
  if (event.metaKey || (event.altKey ? !isSymbol : event.ctrlKey)) return;
  if (!enabledBox.checked || document.querySelector("dialog[open]")) return;
  if (event.target.matches("input:not([type=checkbox]), select, textarea")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  const key = prefix + event.key;
  prefix = key === "g" ? "g " : "";
  if (press(key)) event.preventDefault();
});

// In lists, one checkbox selects all rows of the page.
document.addEventListener("change", (event) => {
  if (event.target.matches("[data-choose-all]")) {
    for (const box of event.target.form.querySelectorAll("input[name=id]")) box.checked = event.target.checked;
  }
});

help.hidden = false;
help.addEventListener("click", () => document.getElementById("keys").showModal());
enabledBox.addEventListener("change", () => localStorage.setItem(SETTING, enabledBox.checked ? "on" : "off"));
enabledBox.checked = localStorage.getItem(SETTING) !== "off";
