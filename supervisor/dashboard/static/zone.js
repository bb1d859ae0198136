// Shows times in the browser's time zone, if the user has chosen that. The server always writes UTC.
//
//   <... data-times>                        its text has times such as 2030-01-31 12:00:00 UTC; so has a <time>'s title
//   <... data-at="1896091200">              its text begins with that moment, as 12:00 or Jan 31 12:00
//   <svg data-day="1896048000" x="12%">     a chart's mark for midnight; data-seconds is the length of the axis
//
// Payloads, errors and log messages have none of these attributes, so they are never changed.
const SETTING = "pg-supervisor-zone";
const STAMP = /(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d) UTC/g;
const MONTHS = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split(" ");
const button = document.getElementById("zone");
let local = false;

const two = (number) => String(number).padStart(2, "0");
const clock = (at) => `${two(at.getHours())}:${two(at.getMinutes())}`;

function offset(at) {
  const west = at.getTimezoneOffset();
  return `${west > 0 ? "-" : "+"}${two(Math.floor(Math.abs(west) / 60))}:${two(Math.abs(west) % 60)}`;
}

function stamps(text) {
  return text.replace(STAMP, (whole, day, time) => {
    const at = new Date(`${day}T${time}Z`);
    if (Number.isNaN(at.getTime())) return whole;
    return `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} ${clock(at)}:${two(at.getSeconds())} ${offset(at)}`;
  });
}

function moment(text, seconds) {
  const at = new Date(seconds * 1000);
  return text.replace(/^(\w{3} \d\d )?\d\d:\d\d/, (_, day) => (day ? `${MONTHS[at.getMonth()]} ${two(at.getDate())} ` : "") + clock(at));
}

function show(page) {
  for (const one of page.querySelectorAll("time[title]")) {
    const utc = (one.dataset.utcTitle ??= one.title);
    one.title = local ? stamps(utc) : utc;
  }
  for (const one of page.querySelectorAll("[data-times], [data-at]")) {
    const utc = (one.dataset.utc ??= one.textContent);
    one.textContent = !local ? utc : one.dataset.at ? moment(utc, one.dataset.at) : stamps(utc);
  }
  for (const one of page.querySelectorAll("[data-day]")) {
    const later = local ? 60 * new Date(one.dataset.day * 1000).getTimezoneOffset() : 0;
    const x = parseFloat((one.dataset.utc ??= one.getAttribute("x"))) + (100 * later) / one.dataset.seconds;
    one.setAttribute("x", `${x}%`);
    one.setAttribute("visibility", x < 0 || x > 96 ? "hidden" : "visible");
  }
}

function choose(wanted) {
  local = wanted;
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  button.textContent = local ? "local" : "UTC";
  button.title = button.ariaLabel = local ? "Show times in UTC" : `Show times in your time zone (${zone})`;
  document.getElementById("zone-name").textContent = local ? zone : "UTC";
  show(document);
}

choose(localStorage.getItem(SETTING) === "local");
button.hidden = false;
button.addEventListener("click", () => {
  choose(!local);
  localStorage.setItem(SETTING, local ? "local" : "utc");
});
document.addEventListener("fetched", (event) => show(event.detail));
