// What the whole run has cost. The aggregator computes the totals, for the page as for the report.

import { splitEnergy } from "./energy.js";
import { at, h, redraw, text } from "./shared/dom.js";
import { bytes, duration, joules, percent } from "./shared/format.js";
import { summed } from "./state.js";

/** A round as text; round 0 is the initial model. */
export const inRound = (round) => (round ? `round ${round}` : "initial model");

/** The text beside sums over all rounds. */
export const wholeRun = (state) => (state.over ? "whole run" : "run so far");

export function drawTotals(state) {
  const { figures, summary: { totals } } = state.run, parts = splitEnergy(summed(state.list, "energy_by_part"), totals.features_j);
  text(at("totals-title"), `Energy of the ${wholeRun(state)}`);
  redraw(at("totals-energy"), [totals.energy_j, parts, state.over], () => drawEnergy(totals.energy_j, parts, state.over));
  const others = [
    totals.traffic_bytes > 0 && ["Traffic", bytes(totals.traffic_bytes), "measured", totals.backbone_bytes ? `with ${bytes(totals.backbone_bytes)} of backbones and other weight files` : ""],
    figures.emulated_s !== null && ["Chip time", duration(figures.emulated_s), "modelled"],
    figures.spike_rate !== null && [`Firing rate, ${inRound(figures.spike_round)}`, percent(figures.spike_rate), "measured"],
  ].filter(Boolean);
  redraw(at("totals-others"), others, () => others.map(([label, value, kind, remark]) => h("div", {},
    h("dt", {}, label), h("dd", {}, h("b", {}, value), h("span", { class: `tag ${kind}` }, kind)), remark ? h("dd", { class: "also" }, remark) : null)));
}

function drawEnergy(totalJ, parts, isOver) {
  if (totalJ === null) return h("p", { class: "soft nothing" }, isOver ? "No worker has reported its energy." : "The workers report it with their updates.");
  const pieces = parts.map(({ label, colour, energyJ }) => {
    const piece = h("i", { class: colour, title: `${label}: ${percent(energyJ / totalJ, 0)}` });
    piece.style.flexGrow = energyJ / totalJ;
    return piece;
  });
  return [
    h("p", { class: "total" }, h("span", { class: "big" }, joules(totalJ)), h("span", { class: "stack" }, ...pieces)),
    h("ul", { class: "legend" }, ...parts.map(({ label, colour, energyJ }) => h("li", { class: colour }, label, h("b", {}, joules(energyJ))))),
  ];
}
