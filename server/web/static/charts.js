// Charts over rounds, drawn by uPlot in the page's colours.

import { h, s } from "./shared/dom.js";

/** The corners of a hollow point. A ring would mean "modelled". */
const DIAMOND = [[0, -5], [5, 0], [0, 5], [-5, 0]];
const LETTER_PIXELS = 7.5, HALF_LABEL_PIXELS = 30;
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const faded = (value, alpha) => value + Math.round(alpha * 255).toString(16).padStart(2, "0");
const charts = new Set();

/** A piece of a series' line, which tells it from others of its colour. */
export const drawSwatch = (dash) => s("svg", { class: "swatch", viewBox: "0 0 40 4", "aria-hidden": "true" }, s("path", { d: "M0 2H40", "stroke-dasharray": dash.join(" ") }));

/** Draw all charts again in the current colours. */
export function repaint() {
  for (const chart of charts) chart.build();
}

/**
 * A chart in a box.
 *
 * series: [{label, colour, kind: "line" | "bars" | "area" | "edge" | "reference", dash}], shown: formats a value, ticks: formats a value of the axis,
 * given the distance of its ticks, zero: whether the scale starts at 0, stacked: whether series are stacked, least: the smallest
 * range of the scale, limits: values that the scale never goes past, empty: text without data, band: two series to fill between,
 * rests: if given, the legend shows the kept models under this name while the pointer is elsewhere.
 */
export class Chart {
  constructor(box, { series, shown, ticks = (value) => shown(value).replace(/\.0+(?=\u00a0)/, ""), zero = false, stacked = false, least = 0, limits = [-Infinity, Infinity], band = null, empty = "No data yet. It comes with the first round.", about, rests = "" }) {
    Object.assign(this, { box, series, shown, ticks, zero, stacked, least, limits, band, about, rests, marks: [] });
    this.data = [[], ...series.map(() => [])];
    this.words = h("p", { class: "hidden" });
    this.plotBox = h("div", { class: "plot", "aria-hidden": "true" });
    this.legend = h("ul", { class: "legend" });
    this.nothing = h("p", { class: "soft nothing" }, empty);
    box.replaceChildren(this.words, this.nothing, this.plotBox, this.legend);
    charts.add(this);
    this.observer = new ResizeObserver(() => this.plot?.setSize(this.size()));
    this.observer.observe(this.plotBox);
    this.build();
  }

  /** Make room for another chart in the same box. */
  close() {
    this.observer.disconnect();
    this.plot.destroy();
    charts.delete(this);
  }

  size() {
    return { width: Math.max(120, this.box.clientWidth), height: Math.max(120, this.plotBox.clientHeight) };
  }

  /**
   * Show rounds and a list of values for each series; null where there is none.
   *
   * `marks` has an entry for each of the first series: its rounds `hollow` get hollow points, and its round `kept` a large one.
   */
  show(rounds, values, marks = []) {
    Object.assign(this, { raw: values, marks: marks.map(({ hollow = [], kept }) => ({ hollow: new Set(hollow), kept })) });
    const known = values.some((own) => own.some((value) => value !== null && value !== undefined));
    this.nothing.hidden = known;
    this.plotBox.hidden = this.legend.hidden = !known;
    const drawn = this.stacked ? piled(values) : values;
    this.data = [rounds, ...drawn];
    this.plot.setData(this.data);
    // All values in the legend are of one round: the newest that has the first series, which is the main one.
    this.newest = values.map((own) => own.findLastIndex((value) => value !== null && value !== undefined)).find((at) => at >= 0) ?? -1;
    const { title, figures } = this.read(null);
    this.words.textContent = this.newest < 0 ? `${this.about}: no data yet` : `${this.rests ? "" : `${this.about}, `}${title}: ${this.series.map((one, i) => `${one.label} ${figures[i]}`).join(", ")}`;
    this.follow(null);
  }

  /** The value of each series at the place of the pointer, which may be null, and what these values are of. */
  read(pointer) {
    const [rounds] = this.data, valueAt = (i, at) => this.shown(this.raw[i][at] ?? null);
    if (this.rests && pointer === null) return { title: this.rests, figures: this.marks.map(({ kept }, i) => valueAt(i, rounds.indexOf(kept))) };
    const at = pointer ?? this.newest, isUnfinished = this.marks.length === 1 && this.marks[0].hollow.has(rounds[at]);
    return { title: at < 0 ? "" : `round ${rounds[at]}${isUnfinished ? ", before the head refit" : ""}`, figures: this.series.map((_, i) => valueAt(i, at)) };
  }

  build() {
    this.plot?.destroy();
    const soft = colour("soft"), line = colour("line");
    const axis = { stroke: soft, grid: { stroke: line, width: 1 }, ticks: { show: false }, font: "12px system-ui" };
    const order = this.series.map((_, i) => i);
    const options = {
      ...this.size(),
      padding: [22, 12, 0, 0],
      legend: { show: false },
      cursor: { y: false, points: { size: 7 }, drag: { x: false, y: false } },
      scales: {
        x: { time: false, range: (plot) => ranged(plot.data[0]) },
        y: { range: (_, from, to) => heights(from, to, this.zero, this.least, this.limits) },
      },
      axes: [
        { ...axis, grid: { show: false }, incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 1e4, 2e4, 5e4, 1e5, 2e5, 5e5, 1e6], size: 28, label: "round", labelFont: "12px system-ui", labelSize: 16, labelGap: 0 },
        { ...axis, size: (_, labels) => 14 + LETTER_PIXELS * Math.max(2, ...(labels ?? []).map((label) => label.length)), values: (_, ticks, axis, space, apart) => ticks.map((tick) => this.ticks(tick, apart)) },
      ],
      series: [{}, ...order.map((i) => this.drawn(this.series[i]))],
      hooks: { setCursor: [(plot) => this.follow(plot.cursor.idx)], draw: [(plot) => this.mark(plot)] },
    };
    if (this.stacked) options.bands = order.slice(1).map((i) => ({ series: [i + 1, i] }));
    if (this.band) options.bands = [{ series: this.band.map((i) => i + 1), fill: faded(colour(this.series[this.band[0]].colour), 0.14) }];
    this.plot = new window.uPlot(options, this.data, this.plotBox);
  }

  drawn({ label, colour: name, kind = "line", dash }) {
    const stroke = colour(name), common = { label, stroke, width: 2, spanGaps: true };
    if (kind === "edge") return { ...common, width: 1, points: { size: 3, fill: stroke } };
    if (kind === "reference") return { ...common, width: 1.25, dash, points: { show: (plot) => plot.data[0].length === 1, fill: stroke } };
    if (kind === "bars") {
      return { ...common, width: 0, fill: stroke, points: { show: false }, paths: traceBars };
    }
    return { ...common, dash, fill: kind === "area" ? faded(stroke, 0.08) : undefined, points: { size: this.rests ? 4 : 7, fill: stroke } };
  }

  /** Draw the hollow points and the kept ones. A single kept one shows its value. */
  mark(plot) {
    const { ctx, data: [rounds, ...values] } = plot;
    const leftmost = plot.bbox.left / devicePixelRatio + HALF_LABEL_PIXELS, rightmost = plot.width - HALF_LABEL_PIXELS;
    ctx.save();
    ctx.scale(devicePixelRatio, devicePixelRatio);
    ctx.setLineDash([]);
    this.marks.forEach(({ hollow, kept }, series) => rounds.forEach((round, i) => {
      const value = values[series][i];
      if (value === null || !(hollow.has(round) || round === kept)) return;
      const x = plot.valToPos(round, "x", true) / devicePixelRatio, y = plot.valToPos(value, "y", true) / devicePixelRatio;
      drawPoint(ctx, x, y, this.series[series].colour, hollow.has(round));
      if (round === kept && this.marks.length === 1) drawLabel(ctx, Math.min(Math.max(x, leftmost), rightmost), y - 9, this.shown(value));
    }));
    ctx.restore();
  }

  follow(pointer) {
    if (!this.raw) return;
    const { title, figures } = this.read(pointer ?? null);
    this.legend.replaceChildren(h("li", { class: "of" }, title), ...this.series.map((one, i) => h("li", { class: one.colour }, this.rests ? drawSwatch(one.dash) : null, h("span", {}, one.label), h("b", {}, figures[i]))));
  }
}

/** Bars of merged rounds would be thin lines with wide gaps, so those become steps. */
function traceBars(plot, ...rest) {
  const [rounds] = plot.data, hasGaps = rounds.at(-1) - rounds[0] >= rounds.length, { bars, stepped } = window.uPlot.paths;
  return (hasGaps ? stepped({ align: -1 }) : bars({ size: [0.72, 34], radius: 0.12 }))(plot, ...rest);
}

function drawPoint(ctx, x, y, tone, isHollow) {
  Object.assign(ctx, { strokeStyle: colour(tone), fillStyle: colour(isHollow ? "card" : tone), lineWidth: 1.75 });
  ctx.beginPath();
  if (isHollow) for (const [right, down] of DIAMOND) ctx.lineTo(x + right, y + down);
  else ctx.arc(x, y, 5, 0, 2 * Math.PI);
  ctx.closePath();
  ctx.fill();
  ctx.stroke();
}

/** Text above a point, with an outline that keeps it readable over lines. */
function drawLabel(ctx, x, y, words) {
  Object.assign(ctx, { font: "600 12px system-ui", textAlign: "center", textBaseline: "bottom", strokeStyle: colour("card"), fillStyle: colour("ink"), lineWidth: 4, lineJoin: "round" });
  ctx.strokeText(words, x, y);
  ctx.fillText(words, x, y);
}

/** Heights of stacked series. */
function piled(values) {
  const floor = [];
  return values.map((own) => own.map((value, i) => {
    if (value === null || value === undefined) return floor[i] ?? null;
    floor[i] = (floor[i] ?? 0) + value;
    return floor[i];
  }));
}

/** uPlot's own range for a single round 0 would go up to 100. */
function ranged(rounds) {
  if (!rounds.length) return [0, 10];
  const from = rounds[0], to = rounds.at(-1);
  return from === to ? [from - 0.6, to + 0.6] : [from - 0.4, to + 0.4];
}

function heights(from, to, zero, least, [floor, ceiling]) {
  if (from === null || to === null) return [0, 1];
  const low = Math.min(from, zero ? 0 : ceiling - least), spread = Math.max(to - low, least) || Math.abs(to) || 1;
  return [Math.max(floor, zero ? low : low - 0.08 * spread), Math.min(Math.max(to, ceiling), Math.max(to, low + least) + 0.08 * spread)];
}
