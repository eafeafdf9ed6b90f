// The runs of this aggregator, and the choice of those to compare.

import { compare } from "./comparison.js";
import { conditionOf, entryOf, isEndless } from "./own.js";
import { attempt } from "./shared/actions.js";
import { at, h, redraw } from "./shared/dom.js";
import { day, joules, MISSING, quality, scoreName } from "./shared/format.js";

const chosen = new Set();
let compared = [];

/** The table of runs. The list comes every few seconds; the run on the page is as new in it as in the rest of the page. */
export function drawRuns(list, state, open) {
  const current = state?.id, runs = list.map((run) => (run.run_id === current && state.run ? { ...run, ...newest(state) } : run));
  for (const id of chosen) if (!runs.some((run) => run.run_id === id)) chosen.delete(id);
  at("compare").disabled = chosen.size < 2;
  if (!compared.every((id) => runs.some((run) => run.run_id === id))) at("comparison").hidden = true;
  redraw(at("runs"), [runs, current], () => runs.map((run) => {
    const box = h("input", { type: "checkbox", "data-key": `compare ${run.run_id}`, "aria-label": `Compare ${run.run_id}`, onchange: () => choose(run.run_id, box.checked) });
    box.checked = chosen.has(run.run_id);
    const name = h("button", { type: "button", class: "as-link", "data-key": run.run_id, onclick: () => open(run.run_id) }, run.run_id);
    return h("tr", { class: run.run_id === current ? "current" : "" }, h("td", {}, box),
      h("th", { scope: "row" }, name), h("td", {}, h("span", { class: `pill ${conditionOf(run)}` }, conditionOf(run))),
      h("td", { class: "n", "data-label": "rounds" }, isEndless(run.standing, run.rounds) ? `${run.round}` : run.rounds ? `${run.round} / ${run.rounds}` : `${run.round}`), h("td", {}, run.workload),
      h("td", { class: "n", "data-label": scoreName(run.headline) || "score" }, run.score === null ? MISSING : quality(run.headline)(run.score), run.score !== null && run.headline !== "accuracy" ? h("span", { class: "soft metric" }, ` ${scoreName(run.headline)}`) : ""),
      h("td", { class: "n", "data-label": "energy" }, joules(run.energy_j)), h("td", {}, day(run.started_unix_s)), h("td", { class: "soft remark" }, run.reason));
  }));
}

function newest({ run, list }) {
  const saved = list.filter((round) => round.checkpointed).map((round) => round.round);
  return { ...entryOf(run), round: Math.max(0, ...saved), headline: run.headline, score: run.figures.metrics[run.headline] ?? null, energy_j: run.summary.totals.energy_j };
}

function choose(id, on) {
  if (on) chosen.add(id); else chosen.delete(id);
  at("compare").disabled = chosen.size < 2;
}

at("compare").onclick = attempt(async () => {
  const ids = [...chosen];
  await compare(ids);
  compared = ids;
});
