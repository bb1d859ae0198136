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

const twoDigits = (number) => String(number).padStart(2, "0");
const formatClock = (at) => `${twoDigits(at.getHours())}:${twoDigits(at.getMinutes())}`;

function offset(at) {
  const minutesWest = at.getTimezoneOffset();
  return `${minutesWest > 0 ? "-" : "+"}${twoDigits(Math.floor(Math.abs(minutesWest) / 60))}:${twoDigits(Math.abs(minutesWest) % 60)}`;
}

function localizeStamps(text) {
  return text.replace(STAMP, (match, day, time) => {
    const at = new Date(`${day}T${time}Z`);
    if (Number.isNaN(at.getTime())) return match;
    return `${at.getFullYear()}-${twoDigits(at.getMonth() + 1)}-${twoDigits(at.getDate())} ${formatClock(at)}:${twoDigits(at.getSeconds())} ${offset(at)}`;
  });
}

function localizeLabel(text, seconds) {
  const at = new Date(seconds * 1000);
  return text.replace(/^(\w{3} \d\d )?\d\d:\d\d/, (_, day) => (day ? `${MONTHS[at.getMonth()]} ${twoDigits(at.getDate())} ` : "") + formatClock(at));
}

function renderTimes(page) {
  for (const element of page.querySelectorAll("time[title]")) {
    const utc = (element.dataset.utcTitle ??= element.title);
    element.title = local ? localizeStamps(utc) : utc;
  }
  for (const element of page.querySelectorAll("[data-times], [data-at]")) {
    const utc = (element.dataset.utc ??= element.textContent);
    element.textContent = !local ? utc : element.dataset.at ? localizeLabel(utc, element.dataset.at) : localizeStamps(utc);
  }
  for (const element of page.querySelectorAll("[data-day]")) {
    const shiftSeconds = local ? 60 * new Date(element.dataset.day * 1000).getTimezoneOffset() : 0;
    const x = parseFloat((element.dataset.utc ??= element.getAttribute("x"))) + (100 * shiftSeconds) / element.dataset.seconds;
    element.setAttribute("x", `${x}%`);
    element.setAttribute("visibility", x < 0 || x > 96 ? "hidden" : "visible");
  }
}

function setZone(useLocal) {
  local = useLocal;
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  button.textContent = local ? "local" : "UTC";
  button.title = button.ariaLabel = local ? "Show times in UTC" : `Show times in your time zone (${zone})`;
  document.getElementById("zone-name").textContent = local ? zone : "UTC";
  renderTimes(document);
}

setZone(localStorage.getItem(SETTING) === "local");
button.hidden = false;
button.addEventListener("click", () => {
  setZone(!local);
  localStorage.setItem(SETTING, local ? "local" : "utc");
});
document.addEventListener("fetched", (event) => renderTimes(event.detail));
