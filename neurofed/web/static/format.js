// Numbers as text. An unknown number is a dash, never 0.

export const MISSING = "–";
const known = (value) => typeof value === "number" && Number.isFinite(value);

const PREFIXES = { "-4": "p", "-3": "n", "-2": "µ", "-1": "m", 0: "", 1: "k", 2: "M", 3: "G", 4: "T", 5: "P", 6: "E" };

/** A number with so many decimals. A half goes to the even digit, as in the terminal and the report. */
function fixed(value, decimals) {
  const exact = value.toFixed(decimals + 30), cut = exact.slice(0, -30);
  return /^50*$/.test(exact.slice(-30)) && /[02468]\.?$/.test(cut) ? cut.replace(/\.$/, "") : value.toFixed(decimals);
}

/** A quantity with three digits and a prefix, such as 1.23 MB. The same as `si` in neurofed/units.py. */
export function amount(value, unit = "") {
  if (!known(value)) return MISSING;
  const [exact] = value.toExponential(30).split("e");
  let [mantissa, exponent] = value.toExponential(2).split("e").map(Number);
  if (/\.\d[02468]50*$/.test(exact)) mantissa = Number(exact.slice(0, exact.indexOf(".") + 3));
  const group = Math.min(Math.max(Math.floor(exponent / 3), -4), 6), whole = group === 0 && Number.isInteger(value);
  const decimals = whole ? 0 : Math.max(0, 2 - (exponent - 3 * group));
  return `${(mantissa * 10 ** (exponent - 3 * group)).toFixed(decimals)}\u00a0${PREFIXES[group]}${unit}`.trim();
}

export const joules = (value) => amount(value, "J");
export const bytes = (value) => amount(value, "B");
export const percent = (value, digits = 1) => (known(value) ? `${fixed(100 * value, digits)} %` : MISSING);
export const count = (value) => (known(value) ? Math.round(value).toLocaleString("en").replaceAll(",", " ") : MISSING);

export function number(value) {
  if (!known(value)) return MISSING;
  if (value && Math.abs(value) < 0.001) return value.toExponential(1);
  return Math.abs(value) < 10 ? fixed(value, value && Math.abs(value) < 0.01 ? 4 : 3) : String(Number(value.toPrecision(4)));
}

export function duration(seconds) {
  if (!known(seconds) || seconds < 59.95) return amount(seconds, "s");
  const whole = Math.round(seconds), minutes = Math.floor(whole / 60), two = (part) => String(part % 60).padStart(2, "0");
  return minutes < 60 ? `${minutes} min ${two(whole)} s` : `${Math.floor(minutes / 60)} h ${two(minutes)} min`;
}

export const clock = (unix) => new Date(unix * 1000).toLocaleTimeString([], { hour12: false });

export const day = (unix) => (unix ? new Date(unix * 1000).toLocaleString("sv").slice(0, 16) : MISSING);

export const BALANCED = "balanced-accuracy", PSNR = "psnr-db", TEXTURE = "texture-db";
export const isDecibels = (name) => name === PSNR || name === TEXTURE;
const isFraction = (name) => name === "accuracy" || name === BALANCED;

const decibels = (value) => (known(value) ? `${fixed(value, 2)} dB` : MISSING);

/** The format of a metric: accuracy in percent, PSNR in dB, others as plain numbers. */
export const quality = (name) => (isFraction(name) ? (value) => percent(value) : isDecibels(name) ? decibels : number);
export const onAxis = (name) => (isFraction(name) ? (value, apart) => percent(value, Number.isInteger(Number((100 * apart).toFixed(3))) ? 0 : 1) : (value) => String(Number(value.toPrecision(10))));
/** The limits of an axis, and its smallest range, because an accuracy always varies by a few points. */
export const scaleOf = (name) => (isFraction(name) ? { least: 0.1, limits: [0, 1] } : {});

const NAMES = new Map([[PSNR, "PSNR"], ["cider", "CIDEr-D"], [TEXTURE, "texture"]]);
/** The name that the literature has for a metric. */
export const scoreName = (name) => NAMES.get(name) ?? name;
/** The heading of a metric's chart, whose axis has no unit. */
export const titleOf = (name) => scoreName(name)[0].toUpperCase() + scoreName(name).slice(1) + (isDecibels(name) ? " in dB" : "");
