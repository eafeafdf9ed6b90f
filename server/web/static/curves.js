// The curves of a run: its main score, and its losses.

import { Chart } from "./charts.js";
import { at, show, text } from "./shared/dom.js";
import { BALANCED, isDecibels, number, onAxis, quality, scaleOf, scoreName, titleOf } from "./shared/format.js";
import { rangeOf, referencesOf } from "./state.js";

const DASH = [5, 4];
/** Further below the lowest accuracy, the line of guessing would flatten the curve. */
const NEAR_CHANCE = 0.2;
const charts = new Map();

/** A run's rounds, and before them round 0 if that was scored. */
export function listScoredRounds({ initial }, rounds) {
  const hasInitial = initial.loss !== null || Object.keys(initial.metrics).length > 0;
  return [...(hasInitial ? [{ ...initial, round: 0 }] : []), ...rounds];
}

export function drawCurves(state) {
  const { run } = state, rounds = listScoredRounds(run, state.list);
  const isHeldOut = run.figures.evaluated_by === "workers";
  const tested = { label: isHeldOut ? "held out" : "test", colour: "c1", pick: (round) => round.loss };
  const trained = { label: "training", colour: "c4", dash: DASH, pick: (round) => round.train_loss };
  const isKnown = ({ pick }) => rounds.some((round) => Number.isFinite(pick(round)));
  // Without a score, only the training loss shows how the run goes.
  const leadsWithLoss = isKnown(trained) && state.list.some((round) => round.wall_s !== null) && !rounds.some((round) => run.headline in round.metrics);
  const main = leadsWithLoss ? describeLoss("Training loss", [trained]) : describeScore(run, rounds, isHeldOut);
  const empty = state.over ? "The run has ended before its first score." : "The curve begins with the first score.";
  const marks = leadsWithLoss ? {} : findMarks(state, rounds);
  text(at("quality-title"), leadsWithLoss ? main.about : titleOf(run.headline));
  show(at("unfinished"), marks.hollow?.length > 0);
  drawChart("chart-quality", rounds, { ...main, empty }, marks);

  // In interpolation and in older upscalers, the two losses are different quantities.
  const training = leadsWithLoss ? [] : [trained], isApart = isDecibels(run.headline);
  const others = {
    "chart-loss": describeLoss("Loss", isApart ? [tested] : [tested, ...training]),
    "chart-training": describeLoss("Training loss", isApart ? training : []),
    // Scores on other examples than the main curve's do not compare with it, so they have their own chart.
    "chart-boards": { about: "Scores of the workers", ...describeAxis(run.headline), band: [0, 1], series: isHeldOut ? [] : listRange(run.headline) },
  };
  for (const [id, options] of Object.entries(others)) {
    show(at(id).parentNode, options.series.some(isKnown));
    if (options.series.some(isKnown)) drawChart(id, rounds, options);
  }
}

const describeLoss = (about, series) => ({ about, shown: number, ticks: onAxis("loss"), series });

const describeAxis = (name) => ({ shown: quality(name), ticks: onAxis(name), ...scaleOf(name) });

const listRange = (name) => [
  { label: "highest worker", colour: "c0", kind: "edge", pick: (round) => rangeOf(round.metrics, name)?.[1] },
  { label: "lowest", colour: "c0", kind: "edge", pick: (round) => rangeOf(round.metrics, name)?.[0] },
];

function describeScore({ headline: name, figures, summary: { chance } }, rounds, isHeldOut) {
  const hasRange = isHeldOut && rounds.some((round) => rangeOf(round.metrics, name)), metric = (key) => (round) => round.metrics[key];
  const series = [{ label: isHeldOut ? "held out" : "test", colour: "c6", kind: hasRange ? "line" : "area", pick: metric(name) }];
  if (hasRange) series.push(...listRange(name));
  const addReference = (label, colour, pick) => series.push({ label, colour, kind: "reference", dash: DASH, pick });
  if (rounds.some((round) => BALANCED in round.metrics)) addReference("balanced", "c3", metric(BALANCED));
  referencesOf(figures.metrics, name).forEach((method, i) => addReference(method, ["c7", "c1", "c4"][i], metric(`${name}/${method}`)));
  if (chance && rounds.some((round) => round.metrics.accuracy < chance + NEAR_CHANCE)) addReference("guessing", "c7", () => chance);
  const about = `${scoreName(name)} on ${isHeldOut ? "the workers’ held-out examples" : "the test set"}`;
  return { about, ...describeAxis(name), band: hasRange ? [1, 2] : null, series };
}

/** The unfinished models, and the model that the headline describes. */
function findMarks({ run }, rounds) {
  const unfinished = rounds.filter((round) => round.unfinished && run.headline in round.metrics);
  return { hollow: unfinished.map((round) => round.round), kept: run.figures.round };
}

/** Show rounds in a chart, which is built again only if its options have changed. Each series can `pick` its value of a round. */
function drawChart(id, rounds, options, marks) {
  const layout = JSON.stringify(options);
  if (charts.get(id)?.layout !== layout) {
    charts.get(id)?.chart.close();
    charts.set(id, { layout, chart: new Chart(at(id), options) });
  }
  const values = options.series.map(({ pick }) => rounds.map((round) => pick(round) ?? null));
  charts.get(id).chart.show(rounds.map((round) => round.round), values, marks ? [marks] : []);
}
