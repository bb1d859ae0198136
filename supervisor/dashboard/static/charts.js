// Shows the figures of one period in all charts at once. The pointer or the arrow keys choose the period.
const charts = document.getElementById("charts");
let selectedPeriod = -1;

function show(period) {
  selectedPeriod = period;
  for (const chart of charts.querySelectorAll(".chart")) {
    const column = chart.querySelectorAll("rect")[period];
    chart.querySelector(".chosen")?.classList.remove("chosen");
    column?.classList.add("chosen");
    chart.querySelector("output").textContent = column?.textContent ?? "";
  }
}

charts.addEventListener("pointerover", ({ target }) => show(target.matches("rect") ? target.x.baseVal.value : -1));
charts.addEventListener("mouseleave", () => show(-1));
charts.addEventListener("keydown", (event) => {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (!step || event.altKey || !event.target.matches(".plot")) return;
  const last = event.target.querySelectorAll("rect").length - 1;
  show(selectedPeriod < 0 ? last : Math.min(last, Math.max(0, selectedPeriod + step)));
  event.preventDefault();
});
document.addEventListener("refreshed", () => show(selectedPeriod));
