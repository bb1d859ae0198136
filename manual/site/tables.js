// Gives each cell the heading of its column. On a phone, style.css shows a row as a card with these labels.
for (const table of document.querySelectorAll("article table")) {
  const labels = [...table.querySelectorAll("th")].map((cell) => cell.textContent);
  for (const cell of table.querySelectorAll("td")) {
    cell.dataset.label = labels.length > 2 ? labels[cell.cellIndex] : ""; // a name and its meaning need no label
  }
}
