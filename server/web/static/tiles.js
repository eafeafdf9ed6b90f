// The main figures of a run. The aggregator computes them, for the page as for the report, and each says what it is of.

import { at, h, redraw, spark } from "./shared/dom.js";
import { bytes, duration, isDecibels, joules, MISSING, number, percent, quality, scoreName } from "./shared/format.js";
import { finished, rangeOf, referencesOf } from "./state.js";

/** A round as text; round 0 is the initial model. */
export const inRound = (round) => (round ? `round ${round}` : "initial model");

/** The text beside sums over all rounds. */
export const wholeRun = (state) => (state.over ? "whole run" : "run so far");

/** Whether training and evaluation report one quantity as their loss. Interpolation does not, nor did older upscalers. */
export const sharesLoss = (run) => !isDecibels(run.headline);

export function drawTiles(state) {
  const { run, list: rounds } = state, { figures } = run, done = finished(rounds), whole = wholeRun(state);
  const name = run.headline, shown = quality(name), traced = rounds.filter((round) => round.spike_rate !== null), curve = (pick) => done.map(pick);
  const tiles = [
    [scoreName(name), shown(figures.metrics[name] ?? null), [inRound(figures.round), margin(figures) || references(figures, name) || spread(figures, name) || gain(done, name)], "measured", curve((r) => r.metrics[name] ?? null)],
    figures.loss === null && figures.train_loss !== null ? ["training loss", number(figures.train_loss), [inRound(figures.round)], "measured", curve((r) => r.train_loss)]
      : ["loss", number(figures.loss), [inRound(figures.round), figures.train_loss === null || !sharesLoss(run) ? "" : `training ${number(figures.train_loss)}`], "measured", curve((r) => r.loss)],
    ["energy", joules(figures.energy_j), [whole, perPoint(run) || "chips and DRAM"], "modelled", curve((r) => r.energy_j)],
    ["chip time", duration(figures.emulated_s), [whole, "with links"], "modelled", curve((r) => r.emulated_s)],
    ["traffic", bytes(figures.bytes_up + figures.bytes_down), [whole, `model ${bytes(run.model_bytes)}`], "measured", curve((r) => r.bytes_up + r.bytes_down)],
    ["firing rate", percent(figures.spike_rate), [figures.spike_round ? inRound(figures.spike_round) : "", "mean of the workers"], "measured", traced.map((r) => r.spike_rate)],
  ];
  redraw(at("tiles"), tiles, () => tiles.map(([label, value, also, kind, line], i) => h("div", { class: `card c${[6, 1, 5, 4, 0, 2][i]}` },
    h("dt", {}, label, h("span", { class: `tag ${kind}` }, kind)),
    h("dd", {}, h("span", { class: "big" }, value), h("span", { class: "also" }, value === MISSING ? (!i && done.length ? "not scored" : "") : also.filter(Boolean).join(" · ")), spark(line)))));
}

function margin({ accuracy_interval: ends }) {
  return ends ? `95\u00a0% interval ${span(ends, percent)}` : "";
}

const span = (ends, shown) => ends.map((end) => shown(end)).join("–").replace(" %–", "–");

function references({ metrics }, name) {
  return referencesOf(metrics, name).map((one) => `${one}\u00a0${quality(name)(metrics[`${name}/${one}`])}`).join(" · ");
}

function spread({ metrics }, name) {
  const ends = rangeOf(metrics, name);
  return ends ? `workers ${span(ends, quality(name))}` : "";
}

/** The change since the round before. */
function gain(done, name) {
  const [before, now] = done.slice(-2).map((round) => round.metrics[name]);
  if (before === undefined || now === undefined) return "";
  const size = Math.abs(now - before);
  return `${now >= before ? "▲" : "▼"} ${name === "accuracy" ? `${(100 * size).toFixed(1)} points` : quality(name)(size)}`;
}

/** Energy for each point of accuracy gained. With a backbone, most of the energy is spent before the initial model. */
function perPoint({ headline, initial, figures }) {
  if (figures.backbone_j) return `backbone ${joules(figures.backbone_j)}`;
  const points = headline === "accuracy" ? 100 * (figures.accuracy - initial.accuracy) : 0;
  return figures.energy_j !== null && initial.accuracy !== null && points > 0 ? `${joules(figures.energy_j / points)} per point` : "";
}
