// The scores of a run's model at each site, which the workers compute on request.

import { ofRun } from "./api.js";
import { onSubmit } from "./shared/actions.js";
import { LONG_MS, post } from "./shared/requests.js";
import { isOperator } from "./shared/session.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";

let shown = "";

/** The panel of a run that has a model. Its form offers the names of the workers' data, and other runs to compare with. */
export function drawSites({ run_id: id, data }, hasModel, runs, boards) {
  const names = [...new Set(boards.flatMap((board) => Object.keys(board.data)))].sort();
  show(at("sites-panel"), isOperator() && hasModel && names.length > 0);
  const others = runs.map((run) => run.run_id).filter((name) => name !== id);
  drawChoices(at("sites-data"), names.map((name) => [name, name]));
  drawChoices(at("sites-other"), [["", "no other run"], ...others.map((name) => [name, name])]);
  if (id === shown) return;
  shown = id;
  for (const part of ["sites", "sites-error"]) at(part).replaceChildren();
  if (names.includes(data?.name)) at("sites-data").value = data.name;
}

function drawChoices(select, choices) {
  const chosen = select.value;
  redraw(select, choices, () => choices.map(([value, label]) => h("option", { value, selected: value === chosen }, label)));
}

/** A row that ends early has only the cause of its missing score. The run may have a newer model by now, so the table names its own. */
function drawTable({ data, models, titles, rows, warnings, notes }) {
  const drawCell = (words, i, row) => {
    if (!i) return h("th", { scope: "row" }, words);
    const isCause = i === row.length - 1 && row.length < titles.length;
    return h("td", isCause ? { colspan: titles.length - i } : { "data-label": titles[i] }, words);
  };
  at("sites").replaceChildren(
    h("table", { class: "means" }, h("caption", {}, `${models.join(" and ")} on the data ${data}`),
      h("thead", {}, h("tr", {}, ...titles.map((title) => h("th", { scope: "col" }, title)))),
      h("tbody", {}, ...rows.map((row) => h("tr", {}, ...row.map(drawCell))))),
    ...warnings.map((warning) => h("p", { class: "reason" }, ...marked(warning.text))),
    ...notes.map((note) => h("p", { class: "soft hint" }, ...marked(note))));
}

onSubmit(at("sites-form"), async () => {
  const id = shown, query = new URLSearchParams({ data: at("sites-data").value, other: at("sites-other").value });
  text(at("sites-status"), "The workers are scoring. A run that trains finishes its round first.");
  try {
    const table = await post(ofRun(id, `sites?${query}`), "", LONG_MS);
    if (id === shown) drawTable(table);
  } finally {
    text(at("sites-status"), "");
  }
});
