// Whether the model is good: its scores by class, and its confusion matrix.

import { ofRun } from "./api.js";
import { get } from "./shared/requests.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { count, percent } from "./shared/format.js";

const MAX_ROWS = 100, MAX_MISTAKES = 10;
/** With more classes, the cells are too small for numbers; with still more, there is no matrix. */
const MAX_NUMBERED = 10, MAX_DRAWN = 100;
let shown = "";

/** The panel of a classifier. The counts by class can be many, so they are loaded only when the model changes. */
export function drawClasses({ run_id: id, quality }) {
  show(at("classes-panel"), Boolean(quality));
  if (!quality) return;
  text(at("classes-words"), quality.source);
  redraw(at("classes-scores"), quality, () => figures(quality));
  show(at("classes-remark"), Boolean(quality.remark));
  redraw(at("classes-remark"), quality.remark, () => marked(quality.remark));
  const key = JSON.stringify([id, quality]), known = quality.majority_class !== null;
  if (key === shown) return;
  if (!known || JSON.parse(shown || "[]")[0] !== id) at("classes").replaceChildren();
  shown = key;
  if (known) get(ofRun(id, "classes")).then((found) => key === shown && drawCounts(found, quality.unlisted_mistakes), () => { shown = ""; });
}

function figures({ accuracy, accuracy_interval: interval, balanced_accuracy: balanced, majority_baseline: baseline, majority_class: majority }) {
  return [
    ["Accuracy", accuracy, interval ? `95 % interval: ${interval.map((end) => percent(end)).join(" to ").replace(" % to", " to")}` : ""],
    ["Balanced accuracy", balanced, "mean recall of the classes"],
    ...(baseline === null ? [] : [["Majority baseline", baseline, `always “${majority}”`]]),
  ].map(([name, value, also]) => h("div", {}, h("dt", {}, name), h("dd", {}, h("span", { class: "big" }, percent(value)), h("span", { class: "also" }, also))));
}

function drawCounts({ by_class: classes, cells }, unlisted) {
  const top = at("classes").querySelector(".scroll")?.scrollTop ?? 0;
  at("classes").replaceChildren(...(classes.length ? [classTable(classes), confusion(classes, cells, unlisted)] : []));
  at("classes").querySelector(".scroll")?.scrollTo({ top });
}

/** Whether the names fit above the columns of the matrix. Otherwise the classes get numbers. */
const namesFit = (classes) => classes.length * Math.max(...classes.map((one) => one.name.length + 1)) <= 32;

function classTable(classes) {
  const rows = classes.map((one, index) => ({ ...one, index })).toSorted((a, b) => (a.recall ?? 2) - (b.recall ?? 2)).slice(0, MAX_ROWS);
  const numbered = !namesFit(classes) && classes.length <= MAX_DRAWN;
  const row = (one) => h("tr", {}, h("th", { scope: "row", class: numbered ? "numbered" : null }, numbered ? h("span", { class: "soft index" }, `${one.index + 1}`) : null, one.name), h("td", { class: "n" }, count(one.examples)),
    h("td", { class: "n" }, percent(one.precision)), h("td", { class: one.recall === 0 ? "n bad" : "n" }, percent(one.recall)));
  return h("div", { class: "class-list" }, h("h3", {}, rows.length < classes.length ? `The ${rows.length} of ${classes.length} classes with the lowest recall` : `${classes.length} classes, lowest recall first`),
    h("div", { class: "scroll", tabindex: 0 }, h("table", { class: "by-class" },
      h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "class"), ...["examples", "precision", "recall"].map((name) => h("th", { scope: "col", class: "n" }, name)))),
      h("tbody", {}, ...rows.map(row)))));
}

function confusion(classes, cells, unlisted) {
  const drawn = classes.length <= MAX_DRAWN;
  return h("div", {}, ...(drawn ? [h("h3", {}, "Confusion matrix"), matrix(classes, cells),
    h("p", { class: "soft hint" }, `Rows are true classes, columns are predicted ones. The colour shows the share of the row.${unlisted ? ` ${unlisted} examples with rare mistakes are not drawn.` : ""}`)] : []),
  ...(classes.length > MAX_NUMBERED ? mistakes(classes, cells) : []));
}

function matrix(classes, cells) {
  const counts = new Map(cells.map(([row, column, n]) => [`${row} ${column}`, n])), small = classes.length <= MAX_NUMBERED;
  const named = namesFit(classes), step = small ? 1 : classes.length > 50 ? 10 : 5, tick = (i) => (i === 0 || (i + 1) % step === 0 ? `${i + 1}` : "");
  const head = (scope) => (one, i) => h("th", { scope, title: one.name, "aria-label": one.name }, h("span", {}, named ? one.name : small && scope === "row" ? `${i + 1} ${one.name}` : tick(i)));
  const cell = (truth, row) => (guess, column) => {
    const n = counts.get(`${row} ${column}`) ?? 0;
    const node = h("td", { class: n ? (row === column ? "right" : "wrong") : null, title: n ? `${truth.name} → ${guess.name}: ${n} of ${truth.examples}` : null }, small ? count(n) : "");
    if (n) node.style.setProperty("--share", `${Math.round(small ? 10 + 45 * n / truth.examples : 25 + 75 * n / truth.examples)}%`);
    return node;
  };
  const table = h("table", { class: `matrix ${small ? (named ? "small" : "small dense") : "large"}` }, h("thead", {}, h("tr", {}, h("td"), ...classes.map(head("col")))),
    h("tbody", {}, ...classes.map((one, row) => h("tr", {}, head("row")(one, row), ...classes.map(cell(one, row))))));
  table.style.setProperty("--classes", classes.length);
  return table;
}

function mistakes(classes, cells) {
  const worst = cells.filter(([row, column]) => row !== column).toSorted((a, b) => b[2] - a[2]).slice(0, MAX_MISTAKES);
  return worst.length ? [h("h3", {}, "Most frequent mistakes"), h("table", { class: "by-class" },
    h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "true class"), h("th", { scope: "col" }, "predicted"), h("th", { scope: "col", class: "n" }, "examples"))),
    h("tbody", {}, ...worst.map(([row, column, n]) => h("tr", {}, h("th", { scope: "row" }, classes[row].name), h("td", {}, classes[column].name), h("td", { class: "n" }, count(n))))))] : [];
}
