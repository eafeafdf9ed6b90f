// The runs of this aggregator, and a comparison of two.

import { ofRun } from "./api.js";
import { get } from "./shared/requests.js";
import { Chart } from "./charts.js";
import { ENERGY_PARTS, splitEnergy } from "./energy.js";
import { listDifferences } from "./settings.js";
import { at, h, redraw, text } from "./shared/dom.js";
import { amount, bytes, day, duration, joules, MISSING, number, onAxis, percent, quality, scaleOf, scoreName, titleOf } from "./shared/format.js";
import { conditionOf, entryOf, isEndless } from "./own.js";
import { rangeOf, summed } from "./state.js";

const chosen = new Set();
let charts = null, compared = [];

/** The table of runs. The list comes every few seconds; the run on the page is as new in it as in the rest of the page. */
export function drawRuns(list, state, open) {
  const current = state?.id, runs = list.map((run) => (run.run_id === current && state.run ? { ...run, ...newest(state) } : run));
  for (const id of chosen) if (!runs.some((run) => run.run_id === id)) chosen.delete(id);
  at("compare").disabled = chosen.size !== 2;
  if (!compared.every((id) => runs.some((run) => run.run_id === id))) at("comparison").hidden = true;
  const focused = document.activeElement, focusedRun = focused.closest("#runs tr")?.dataset.run;
  redraw(at("runs"), [runs, current], () => runs.map((run) => {
    const box = h("input", { type: "checkbox", "aria-label": `Compare ${run.run_id}`, onchange: () => choose(run.run_id, box.checked) });
    box.checked = chosen.has(run.run_id);
    const name = h("button", { type: "button", class: "as-link", onclick: () => open(run.run_id) }, run.run_id);
    return h("tr", { class: run.run_id === current ? "current" : "", "data-run": run.run_id }, h("td", {}, box),
      h("th", { scope: "row" }, name), h("td", {}, h("span", { class: `pill ${conditionOf(run)}` }, conditionOf(run))),
      h("td", { class: "n", "data-label": "rounds" }, isEndless(run.standing, run.rounds) ? `${run.round}` : `${run.round} / ${run.rounds || MISSING}`), h("td", {}, run.workload),
      h("td", { class: "n", "data-label": scoreName(run.headline) || "score" }, run.score === null ? MISSING : quality(run.headline)(run.score), run.score !== null && run.headline !== "accuracy" ? h("span", { class: "soft metric" }, ` ${scoreName(run.headline)}`) : ""),
      h("td", { class: "n", "data-label": "energy" }, joules(run.energy_j)), h("td", {}, day(run.started_unix_s)), h("td", { class: "soft remark" }, run.reason));
  }));
  // New rows replace the element that had the focus
  if (focusedRun && !focused.isConnected) [...at("runs").rows].find((row) => row.dataset.run === focusedRun)?.querySelector(focused.localName).focus({ preventScroll: true });
}

function newest({ run, list }) {
  const saved = list.filter((round) => round.checkpointed).map((round) => round.round);
  return { ...entryOf(run), round: Math.max(0, ...saved), headline: run.headline, score: run.figures.metrics[run.headline] ?? null, energy_j: run.summary.totals.energy_j };
}

function choose(id, on) {
  if (on) chosen.add(id); else chosen.delete(id);
  if (chosen.size > 2) {
    chosen.delete(chosen.values().next().value); // deselect the one that was selected first
    for (const box of at("runs").querySelectorAll("input")) box.checked = chosen.has(box.getAttribute("aria-label").slice("Compare ".length));
  }
  at("compare").disabled = chosen.size !== 2;
}

const ROWS = [
  ["state", (r) => r.run.state], ["workload", (r) => `${r.run.workload}, ${r.run.preset}`], ["workers", (r) => r.run.workers_wanted],
  ["chips", (r) => r.run.chips.join(", ")], ["codec", (r) => r.run.codec], ["strategy", (r) => r.run.strategy], ["seed", (r) => r.run.seed], ["version", (r) => r.run.version],
  ["rounds done (counted)", ({ run }) => run.figures.rounds],
  [null, ({ run }, headline) => quality(headline)(run.figures.metrics[headline] ?? null)],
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
  return { id, run, list, energy: splitEnergy(summed(list, "energy_by_part"), run.summary.totals.features_j) };
}

const drawRow = (label, values, kind) => h("tr", { class: kind }, h("th", { scope: "row" }, label), ...values.map((value) => h("td", {}, value)));

/** Load two runs, and compare them. */
export async function compare() {
  const ids = [...chosen], [differences, ...runs] = await Promise.all([listDifferences(ids), ...ids.map(loadRun)]);
  compared = ids;
  const headline = runs[0].run.headline, numbers = [...new Set(runs.flatMap((run) => run.list.map((round) => round.round)))].sort((a, b) => a - b);
  at("comparison").hidden = false;
  text(at("comparison-title"), runs.map((run) => run.id).join(" and "));
  text(at("compare-quality-title"), titleOf(headline));
  charts?.forEach((chart) => chart.close());
  const series = runs.map((run, i) => ({ label: run.id, colour: `c${i}`, dash: i ? [6, 4] : undefined }));
  charts = [
    new Chart(at("compare-quality"), { about: scoreName(headline), shown: quality(headline), ticks: onAxis(headline), ...scaleOf(headline), series }),
    new Chart(at("compare-loss"), { about: "loss", shown: number, ticks: onAxis("loss"), series }),
  ];
  const curve = (pick) => runs.map((run) => numbers.map((n) => { const round = run.list.find((one) => one.round === n); return round ? pick(round) ?? null : null; }));
  charts[0].show(numbers, curve((round) => round.metrics[headline]));
  charts[1].show(numbers, curve((round) => round.loss));
  at("compare-loss").parentNode.hidden = runs[1].run.headline !== headline; // their losses are different quantities
  at("compare-head").replaceChildren(h("th", { scope: "col" }, ""), ...runs.map((run, i) => h("th", { scope: "col", class: `c${i} key` }, run.id)));
  const rows = runs.some((run) => run.run.data) ? [...ROWS, ...OWN_ROWS] : ROWS;
  at("compare-rows").replaceChildren(...differences.map(([name, values]) => drawRow(name, values, "setting")), ...rows.flatMap(([label, shown]) => {
    const values = runs.map((run) => String(shown(run, headline)));
    if (label?.startsWith("…") && values.every((value) => value === MISSING)) return [];
    return drawRow(label ?? `${scoreName(headline)} (measured)`, values, values[0] === values[1] ? "same" : "");
  }));
  at("comparison-title").focus();
}
