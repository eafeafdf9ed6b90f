// The one split of the energy, for all views. As in the chip's sentence, an engine's part is without the DRAM.

import { byFirst } from "./state.js";

/** The engines and the DRAM have the colours that they have in the chip's pictures. */
export const ENERGY_PARTS = [
  ["backbone", "features", "c4"], ["fp", "forward", "c0"], ["bp", "backward", "c1"],
  ["wg", "weight gradient", "c2"], ["update", "update", "c3"], ["dram", "DRAM", "c7"],
].map(([key, label, colour]) => ({ key, label, colour }));

/** Joules by `PART/COMPONENT`, from a round's `energy_by_part` or a sum of those. */
export function regroup(byEngine) {
  const parts = {};
  for (const [path, value] of Object.entries(byEngine ?? {})) {
    const [engine, component] = path.split("/");
    const key = component === "dram" && engine !== "backbone" ? "dram/dram" : path;
    if (component) parts[key] = (parts[key] ?? 0) + value;
  }
  return parts;
}

/** The parts that have taken energy. A run without rounds has its features only in its totals. */
export function splitEnergy(byEngine, featuresJ) {
  const sums = { ...byFirst(regroup(byEngine)), backbone: featuresJ };
  return ENERGY_PARTS.filter(({ key }) => sums[key] > 0).map((part) => ({ ...part, energyJ: sums[part.key] }));
}
