// A comparison of runs: their scores against their costs, their curves, and a column of figures for each.

import { ofRun } from "./api.js";
import { Chart, drawSwatch } from "./charts.js";
import { listScoredRounds } from "./curves.js";
import { ENERGY_PARTS, splitEnergy } from "./energy.js";
import { listDifferences } from "./settings.js";
import { at, h, parseSvg, show, text } from "./shared/dom.js";
import { amount, bytes, duration, joules, MISSING, number, onAxis, percent, quality, scaleOf, scoreName, titleOf } from "./shared/format.js";
import { get } from "./shared/requests.js";
import { rangeOf, summed } from "./state.js";

const COLOURS = 8;
let charts = [];

/** The runs of a colour have these lines in turn: solid, dashed, dotted, and then a dash with ever more dots. */
const chooseDash = (turn) => [[], [6, 4], [2, 3]][turn] ?? [8, 3, ...Array(turn - 2).fill([2, 3]).flat()];

const ROWS = [
  ["state", (r) => r.run.state], ["workload", (r) => `${r.run.workload}, ${r.run.preset}`], ["workers", (r) => r.run.workers_wanted],
  ["chips", (r) => r.run.chips.join(", ")], ["codec", (r) => r.run.codec], ["strategy", (r) => r.run.strategy], ["seed", (r) => r.run.seed], ["version", (r) => r.run.version],
  ["rounds done (counted)", ({ run }) => run.figures.rounds],
  ["kept round", ({ run }) => run.figures.round],
];
const COST_ROWS = [
  ["loss (measured)", ({ run }) => number(run.figures.loss)],
  ["energy (modelled)", ({ run }) => joules(run.summary.totals.energy_j)],
  ...ENERGY_PARTS.map(({ key, label }) => [`… ${label} (modelled)`, ({ energy }) => joules(energy.find((part) => part.key === key)?.energyJ ?? null)]),
  ["chip time (modelled)", ({ run }) => duration(run.figures.emulated_s)],
  ["cycles (modelled)", ({ run }) => amount(run.figures.cycles)],
  ["DRAM traffic (modelled)", ({ run }) => bytes(run.figures.dram_bytes)],
  ["traffic (measured)", ({ run }) => bytes(run.summary.totals.traffic_bytes)],
  ["firing rate, last round (measured)", ({ run }) => percent(run.figures.spike_rate)],
  ["wall time of rounds (measured)", ({ run }) => duration(run.figures.wall_s)],
];
const OWN_ROWS = [
  ["local data", ({ run }) => run.data?.name ?? MISSING],
  ["evaluated by", ({ run }) => run.figures.evaluated_by ?? MISSING],
  ["range over the workers (measured)", ({ run }) => rangeOf(run.figures.metrics, run.headline)?.map(quality(run.headline)).join(" to ") ?? MISSING],
];

async function loadRun(id) {
  const { run, rounds } = await get(ofRun(id, "snapshot")), list = Object.values(rounds).sort((a, b) => a.round - b.round);
  return { id, run, rounds: listScoredRounds(run, list), energy: splitEnergy(summed(list, "energy_by_part"), run.summary.totals.features_j) };
}

/** Load runs, and compare them. */
export async function compare(ids) {
  const study = await get(`api/comparison?${new URLSearchParams(ids.map((id) => ["run", id]))}`), ordered = study.groups.flat();
  const [differences, ...runs] = await Promise.all([listDifferences(ordered), ...ordered.map(loadRun)]);
  for (const run of runs) {
    const colour = `c${study.groups.findIndex((members) => members.includes(run.id)) % COLOURS}`;
    run.series = { label: run.id, colour, dash: chooseDash(runs.filter(({ series }) => series?.colour === colour).length) };
  }
  show(at("comparison"), true);
  text(at("comparison-title"), ordered.length === 2 ? ordered.join(" and ") : `${ordered.length} runs compared`);
  drawStudy(study);
  const headlines = [...new Set(runs.map(({ run }) => run.headline))];
  drawCurves(runs, headlines);
  drawColumns(runs, headlines, differences);
  at("comparison-title").focus({ preventScroll: true });
  at("comparison-title").scrollIntoView();
}

function drawStudy({ charts: drawings, legend, caption, tables, tables_caption: tablesCaption, remarks }) {
  at("study-remarks").replaceChildren(...remarks.map((words) => h("li", {}, words)));
  show(at("study-remarks"), remarks.length > 0);
  at("study-charts").replaceChildren(...drawings.map(parseSvg));
  at("study-legend").replaceChildren(...(drawings.length ? legend : []).map(([words, colour]) => h("li", { class: colour }, words)));
  text(at("study-caption"), caption);
  const drawTitle = ([name, kind]) => h("th", { scope: "col", class: kind ? "n" : null }, name, kind ? h("span", { class: `tag ${kind}` }, kind) : null);
  const labelCell = ([name, kind]) => (kind === "modelled" ? `${name} (modelled)` : name);
  const drawTable = ({ head, rows }) => h("table", { class: "means" }, h("thead", {}, h("tr", {}, ...head.map(drawTitle))),
    h("tbody", {}, ...rows.map(([name, ...cells]) => h("tr", {}, h("th", { scope: "row" }, name), ...cells.map((cell, i) => h("td", { class: head[i + 1][1] ? "n" : null, "data-label": labelCell(head[i + 1]) }, cell))))));
  at("study-tables").replaceChildren(...tables.map(drawTable), h("p", { class: "soft hint" }, tablesCaption));
}

/** Each kind of score has its own chart. The losses of runs with different scores are different quantities. */
function drawCurves(runs, headlines) {
  for (const chart of charts) chart.close();
  at("compare-curves").replaceChildren();
  charts = headlines.map((name) => drawChart(titleOf(name), runs.filter(({ run }) => run.headline === name), (round) => round.metrics[name],
    { about: scoreName(name), shown: quality(name), ticks: onAxis(name), ...scaleOf(name) }));
  if (headlines.length === 1) charts.push(drawChart("Loss", runs, (round) => round.loss, { about: "loss", shown: number, ticks: onAxis("loss") }));
}

function drawChart(title, runs, pick, options) {
  const box = h("div", { class: "chart" }), numbers = [...new Set(runs.flatMap(({ rounds }) => rounds.map((round) => round.round)))].sort((a, b) => a - b);
  at("compare-curves").append(h("div", {}, h("h4", {}, `${title} by round`), box));
  const chart = new Chart(box, { ...options, series: runs.map((run) => run.series), empty: "These runs have no such score.", rests: `${options.about} of the kept model` });
  const values = runs.map(({ rounds }) => {
    const byNumber = new Map(rounds.map((round) => [round.round, pick(round)]));
    return numbers.map((n) => byNumber.get(n) ?? null);
  });
  chart.show(numbers, values, runs.map(({ run, rounds }) => ({ hollow: rounds.filter((round) => round.unfinished).map((round) => round.round), kept: run.figures.round })));
  return chart;
}

function listScoreRows(name) {
  const score = (round) => quality(name)(round?.metrics[name] ?? null), lastRound = ({ rounds }) => rounds.findLast((round) => round.round && round.wall_s !== null);
  return [
    [`${scoreName(name)} (measured)`, ({ run }) => score(run.figures)],
    ["… in round 0", ({ run }) => score(run.initial)],
    ["… in the last round", (one) => score(lastRound(one)) + (lastRound(one)?.unfinished && name in lastRound(one).metrics ? ", before the head refit" : "")],
  ];
}

const drawRow = (label, values, kind) => h("tr", { class: kind }, h("th", { scope: "row" }, label), ...values.map((value) => h("td", {}, value)));

function drawColumns(runs, headlines, differences) {
  at("compare-head").replaceChildren(h("td"), ...runs.map(({ id, series }) => h("th", { scope: "col", class: series.colour }, drawSwatch(series.dash), id)));
  const rows = [...ROWS, ...headlines.flatMap(listScoreRows), ...COST_ROWS, ...(runs.some(({ run }) => run.data) ? OWN_ROWS : [])];
  at("compare-rows").replaceChildren(...differences.map(([name, values]) => drawRow(name, values, "setting")), ...rows.flatMap(([label, shown]) => {
    const values = runs.map((run) => String(shown(run)));
    if (label.startsWith("…") && values.every((value) => value === MISSING)) return [];
    return drawRow(label, values, new Set(values).size === 1 ? "same" : "");
  }));
}
