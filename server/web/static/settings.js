// What a run was submitted with: its changed settings, and how two runs differ in them.

import { ofRun } from "./api.js";
import { get } from "./shared/requests.js";
import { at, h, redraw } from "./shared/dom.js";

/** Other parts of the page show these options. */
const SHOWN_ELSEWHERE = ["workload", "preset", "data", "workers", "rounds", "seed", "chip", "codec", "strategy"];
let shown = "";

/** The settings of a preset; none if its workload is not installed here. */
export const loadPreset = (workload, preset) =>
  get(`api/workloads/${encodeURIComponent(workload)}/${encodeURIComponent(preset)}`).then((found) => found.settings, () => []);

export const nameOption = (name) => name.replaceAll("_", "-");

/** The values of all that a run has changed, by name. */
function listChanges({ options, set }) {
  const others = Object.entries(options).filter(([name]) => !SHOWN_ELSEWHERE.includes(name));
  return { ...set, ...Object.fromEntries(others.map(([name, value]) => [nameOption(name), String(value)])) };
}

export async function drawChanges({ run_id: id, started_unix_s: started }) {
  const key = `${id} ${started}`;
  if (shown === key) return;
  shown = key;
  redraw(at("run-changes"), null, () => []);
  try {
    const submission = await get(ofRun(id, "submission"));
    const changes = Object.entries(listChanges(submission)).filter(([name]) => !submission.automatic.includes(name));
    if (shown !== key) return;
    redraw(at("run-changes"), changes, () => (changes.length ? ["Changed:", ...changes.flatMap(([name, value]) => [" ", h("code", {}, `${name}=${value}`)])] : []));
  } catch {
    if (shown === key) shown = ""; // the next drawing asks again
  }
}

/** [name, values] for each setting in which some runs differ. A run that has not changed it has its preset's value. */
export async function listDifferences(ids) {
  const submissions = await Promise.all(ids.map((id) => get(ofRun(id, "submission"))));
  const changes = submissions.map(listChanges), names = [...new Set(changes.flatMap(Object.keys))];
  const needsPreset = (i) => names.some((name) => name.startsWith("workload.") && !(name in changes[i]));
  const presets = await Promise.all(submissions.map(({ options }, i) => (needsPreset(i) ? loadPreset(options.workload, options.preset) : [])));
  const findValue = (name, i) => changes[i][name] ?? presets[i].find((one) => one.name === name)?.value ?? null;
  const describe = (name, i) => changes[i][name] ?? (findValue(name, i) === null ? "default" : `${findValue(name, i)} (preset)`);
  const differs = (name) => new Set(ids.map((_, i) => findValue(name, i))).size > 1;
  return names.filter(differs).map((name) => [name, ids.map((_, i) => describe(name, i))]);
}
