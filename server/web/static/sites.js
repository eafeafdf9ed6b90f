// The scores of a run's model at each site, which the workers compute on request.

import { ofRun } from "./api.js";
import { onSubmit } from "./shared/actions.js";
import { LONG_MS, post } from "./shared/requests.js";
import { isOperator } from "./shared/session.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";

let shown = "";

/** The panel of a run that has a model. Its form offers the names of the workers' data, and other runs to compare with. */
export function drawSites({ run_id: id }, hasModel, runs, boards) {
  const names = [...new Set(boards.flatMap((board) => Object.keys(board.data)))].sort();
  show(at("sites-panel"), isOperator() && hasModel && names.length > 0);
  if (id !== shown) at("sites").replaceChildren();
  shown = id;
  const others = runs.map((run) => run.run_id).filter((name) => name !== id);
  drawChoices(at("sites-data"), names.map((name) => [name, name]));
  drawChoices(at("sites-other"), [["", "no other run"], ...others.map((name) => [name, name])]);
}

function drawChoices(select, choices) {
  const chosen = select.value;
  redraw(select, choices, () => choices.map(([value, label]) => h("option", { value, selected: value === chosen }, label)));
}

function drawTable({ titles, rows, warnings, notes }) {
  const cell = (row) => (words, i) => (i ? h("td", { colspan: i === row.length - 1 ? titles.length - i : null }, words) : h("th", { scope: "row" }, words));
  at("sites").replaceChildren(
    h("div", { class: "scroll", tabindex: 0 }, h("table", { class: "by-class" },
      h("thead", {}, h("tr", {}, ...titles.map((title) => h("th", { scope: "col" }, title)))),
      h("tbody", {}, ...rows.map((row) => h("tr", {}, ...row.map(cell(row))))))),
    ...warnings.map((warning) => h("p", { class: "warn" }, ...marked(warning.text))),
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
