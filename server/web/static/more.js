// "More options" of a new run: settings, chip, strategy, codec and seed, and the options kept from an earlier run.

import { loadPreset, nameOption } from "./settings.js";
import { at, h, show, text } from "./shared/dom.js";

const PARTS = ["chip", "strategy", "codec"], UNSET = "(unset)";
const field = (name) => at(`start-${name}`);
let kept = {}, presetSettings = [], asked = "";

/** Choose a value of a list, which gets it if it lacks it. */
export function select(list, value, label = value) {
  if (![...list.options].some((option) => option.value === value)) list.append(h("option", { value }, label));
  list.value = value;
}

/** `parts` has the names that can be chosen. */
export function resetMore(parts) {
  for (const name of PARTS) field(name).replaceChildren(h("option", { value: UNSET }, "default"), ...parts[name].map((value) => h("option", { value }, value)));
  field("more").open = false;
  keep({}, "");
}

/**
 * Fill in what a run was submitted with. `others` are its options that the dialog has no field for.
 *
 * What the run got from its preset stays open, so that it follows another preset or codec.
 */
export function fillMore(id, { options, set, automatic, preset_options: fromPreset }, others) {
  for (const name of PARTS.filter((part) => !fromPreset.includes(part))) select(field(name), options[name], options[name] || (name === "chip" ? "each worker’s own" : "default"));
  field("seed").value = options.seed;
  field("settings").value = Object.entries(set).filter(([name]) => !automatic.includes(name)).map(([name, value]) => `${name}=${value}`).join("\n");
  field("more").open = true;
  keep(Object.fromEntries(Object.entries(others).filter(([name]) => ![...PARTS, "seed"].includes(name))), id);
}

function keep(options, id) {
  kept = options;
  const words = Object.entries(options).map(([name, value]) => `${nameOption(name)}=${value}`);
  field("keep").checked = true;
  show(field("keep").closest("p"), words.length > 0);
  text(field("kept"), `Keep the other options of ${id}: ${words.join(", ")}`);
}

/** List the settings of a preset, so that the user need not know their names. */
export async function offerSettings(workload, preset) {
  const key = (asked = `${workload} ${preset}`), found = await loadPreset(workload, preset);
  if (key !== asked) return;
  presetSettings = found;
  field("add").replaceChildren(h("option", { value: "" }, "choose one"), ...found.map(({ name, meaning }) => h("option", { value: name, title: meaning || null }, name)));
  text(field("meaning"), "");
}

/** A line without a kind, such as `lr=0.01`, is a setting of the workload. */
const readLines = () => field("settings").value.split("\n").map((line) => line.trim().replace(/\s*=\s*/, "=")).filter(Boolean)
  .map((line) => (/^[^.=]+=/.test(line) ? `workload.${line}` : line));

/** Each seed gets its own run. */
export const readSeeds = () => [...new Set(field("seed").value.split(",").map(Number))];

/** The fields of a run's specification, without its seed. */
export function readMore() {
  const parts = PARTS.filter((name) => field(name).value !== UNSET).map((name) => [name, field(name).value]);
  return { ...(field("keep").checked ? kept : {}), ...Object.fromEntries(parts), set: readLines() };
}

field("add").onchange = () => {
  const setting = presetSettings.find(({ name }) => name === field("add").value), lines = readLines();
  if (!setting) return;
  if (!lines.some((line) => line.startsWith(`${setting.name}=`))) field("settings").value = [...lines, `${setting.name}=${setting.value ?? ""}`].join("\n");
  text(field("meaning"), setting.meaning ? `${setting.name}: ${setting.meaning}` : "");
  field("add").value = "";
};
