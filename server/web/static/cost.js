// Costs: energy by engine and component, DRAM traffic, firing rates, model traffic.

import { Chart } from "./charts.js";
import { ENERGY_PARTS, regroup } from "./energy.js";
import { at, h, redraw, spark } from "./shared/dom.js";
import { bytes, joules, percent } from "./shared/format.js";
import { byFirst, countRounds, summed } from "./state.js";
import { inRound, wholeRun } from "./totals.js";

const NO_COSTS = "No data yet. It comes with the first update, if the run counts operations (--trace).";
const sum = (parts) => Object.values(parts).reduce((a, b) => a + b, 0);
const by = (parts) => Object.entries(parts).sort((a, b) => b[1] - a[1]);
const bar = (part) => {
  const inner = h("i");
  inner.style.width = `${(100 * part).toFixed(2)}%`;
  return h("span", { class: "track thin" }, inner);
};

const charts = {};

function makeCharts(parts) {
  charts.energy?.close();
  charts.parts = parts.length;
  charts.energy = new Chart(at("chart-energy"), {
    about: "Energy of each round by engine", zero: true, stacked: true, shown: joules, empty: NO_COSTS,
    series: parts.map(({ label, colour }) => ({ label, colour, kind: "bars" })),
  });
  charts.bytes ??= new Chart(at("chart-bytes"), {
    about: "Bytes of models in each round", zero: true, stacked: true, shown: bytes,
    series: [{ label: "up", colour: "c0", kind: "bars" }, { label: "down", colour: "c6", kind: "bars" }],
  });
}

export function drawCosts(state) {
  const rounds = state.list, numbers = rounds.map((round) => round.round), engines = rounds.map((round) => byFirst(regroup(round.energy_by_part)));
  const parts = ENERGY_PARTS.filter(({ key }) => key !== "backbone" || engines.some((round) => round.backbone));
  if (charts.parts !== parts.length) makeCharts(parts);
  const perRound = (total, i) => (total === undefined ? null : total / countRounds(rounds[i]));
  charts.energy.show(numbers, parts.map(({ key }) => engines.map((round, i) => perRound(round[key], i))));
  charts.bytes.show(numbers, ["bytes_up", "bytes_down"].map((name) => rounds.map((round, i) => perRound(round[name], i))));
  const energy = regroup(summed(rounds, "energy_by_part")), dram = summed(rounds, "dram_by_class");
  const { figures } = state.run, whole = wholeRun(state);
  redraw(at("energy"), [energy, figures.energy_j, figures.cost_remark, whole], () => energySplit(energy, figures, whole));
  redraw(at("dram"), [dram, figures.dram_bytes, whole], () => dramClasses(dram, figures.dram_bytes, whole));
  const traced = rounds.filter((round) => Object.keys(round.spike_rates).length);
  redraw(at("layers"), [traced.map((round) => round.spike_rates), figures.gradient_densities], () => layers(traced, figures));
}

const nothing = (words) => h("p", { class: "soft nothing" }, words);

function energySplit(parts, { energy_j: energy, cost_remark: remark }, whole) {
  const all = sum(parts);
  if (!all) return nothing(remark || NO_COSTS);
  const components = {};
  for (const [path, value] of Object.entries(parts)) {
    const component = path.split("/")[1];
    if (component) components[component] = (components[component] ?? 0) + value;
  }
  const order = by(components).map(([name]) => name), totals = byFirst(parts), most = Math.max(...Object.values(totals));
  const tone = (name) => `c${order.indexOf(name) % 8}`;
  const rows = ENERGY_PARTS.filter(({ key }) => key in totals).map(({ key, label }) => {
    const pieces = order.filter((name) => parts[`${key}/${name}`] > 0).map((name) => {
      const value = parts[`${key}/${name}`], piece = h("i", { class: tone(name), title: `${label} ${name}: ${joules(value)}` });
      piece.style.flexGrow = value / totals[key];
      return piece;
    });
    const stack = h("span", { class: "stack" }, ...pieces);
    stack.style.width = `${(100 * totals[key]) / most}%`;
    return h("tr", {}, h("th", { scope: "row" }, label), h("td", { class: "stack-cell" }, stack), h("td", { class: "n" }, joules(totals[key])), h("td", { class: "n soft" }, percent(totals[key] / all, 0)));
  });
  const legend = order.map((name) => h("li", { class: tone(name) }, h("span", {}, name), h("b", {}, percent(components[name] / all, 0))));
  return [
    h("p", { class: "big" }, joules(energy), h("span", { class: "soft" }, ` ${whole}, all workers`)),
    h("table", { class: "bars" }, h("caption", { class: "hidden" }, "Energy by engine"), h("tbody", {}, ...rows)),
    h("ul", { class: "legend" }, ...legend),
  ];
}

function dramClasses(parts, dram, whole) {
  const rows = by(parts).filter(([name]) => !name.includes("/"));
  if (!rows.length) return nothing(NO_COSTS);
  const most = rows[0][1];
  return [
    h("p", { class: "big" }, bytes(dram), h("span", { class: "soft" }, ` ${whole}, all workers`)),
    h("table", { class: "bars" }, h("caption", { class: "hidden" }, "DRAM traffic by class of tensors"), h("tbody", {}, ...rows.map(([name, value]) =>
      h("tr", {}, h("th", { scope: "row" }, name), h("td", { class: "stack-cell" }, bar(value / most)), h("td", { class: "n" }, bytes(value)))))),
  ];
}

function layers(rounds, figures) {
  if (!rounds.length) return nothing("No firing rates yet. They come with the first round.");
  const last = figures.spike_rates, dense = figures.gradient_densities, names = Object.keys(last), most = Math.max(...rounds.flatMap((round) => Object.values(round.spike_rates)));
  return [
    h("p", { class: "big" }, percent(figures.spike_rate), h("span", { class: "soft" }, ` of neurons per step, ${inRound(figures.spike_round)}`)),
    h("table", { class: "bars" }, h("caption", { class: "hidden" }, "Firing rate and gradient density by layer, newest round"),
      h("thead", {}, h("tr", {}, ...["layer", inRound(figures.spike_round), "rounds", "firing", "gradients"].map((words, i) => h("th", { scope: "col", class: i > 2 ? "n" : "" }, words)))), h("tbody", {}, ...names.map((name) =>
      h("tr", {}, h("th", { scope: "row" }, name), h("td", { class: "stack-cell" }, bar(last[name] / most)),
        h("td", {}, spark(rounds.map((round) => round.spike_rates[name] ?? null), { width: 56, height: 22 })), h("td", { class: "n" }, percent(last[name])), h("td", { class: "n soft" }, percent(dense[name] ?? null, 0)))))),
  ];
}
