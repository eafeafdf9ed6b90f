// Charts over rounds, drawn by uPlot in the page's colours.

import { h } from "./shared/dom.js";

/** The corners of a hollow point. A ring would mean "modelled". */
const DIAMOND = [[0, -5], [5, 0], [0, 5], [-5, 0]];
const LETTER_PIXELS = 7.5, HALF_LABEL_PIXELS = 30;
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const faded = (value, alpha) => value + Math.round(alpha * 255).toString(16).padStart(2, "0");
const charts = new Set();

/** Draw all charts again in the current colours. */
export function repaint() {
  for (const chart of charts) chart.build();
}

/**
 * A chart in a box.
 *
 * series: [{label, colour, kind: "line" | "bars" | "area" | "edge" | "reference", dash}], shown: formats a value, ticks: formats a value of the axis,
 * given the distance of its ticks, zero: whether the scale starts at 0, stacked: whether series are stacked, least: the smallest
 * range of the scale, limits: values that the scale never goes past, empty: text without data, band: two series to fill between.
 */
export class Chart {
  constructor(box, { series, shown, ticks = (value) => shown(value).replace(/\.0+(?=\u00a0)/, ""), zero = false, stacked = false, least = 0, limits = [-Infinity, Infinity], band = null, empty = "No data yet. It comes with the first round.", about }) {
    Object.assign(this, { box, series, shown, ticks, zero, stacked, least, limits, band, about });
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
   * In the first series, the rounds `hollow` get hollow points, and the round `labelled` shows its value.
   */
  show(rounds, values, { hollow = [], labelled = null } = {}) {
    Object.assign(this, { raw: values, hollow: new Set(hollow), labelled });
    const known = values.some((own) => own.some((value) => value !== null && value !== undefined));
    this.nothing.hidden = known;
    this.plotBox.hidden = this.legend.hidden = !known;
    const drawn = this.stacked ? piled(values) : values;
    this.data = [rounds, ...drawn];
    this.plot.setData(this.data);
    // All values in the legend are of one round: the newest that has the first series, which is the main one.
    this.newest = values.map((own) => own.findLastIndex((value) => value !== null && value !== undefined)).find((at) => at >= 0) ?? -1;
    this.words.textContent = this.newest < 0 ? `${this.about}: no data yet` :
      `${this.about}, round ${rounds[this.newest]}: ${this.series.map((one, i) => `${one.label} ${this.shown(values[i][this.newest] ?? null)}`).join(", ")}`;
    this.caption(this.newest);
  }

  caption(at) {
    const round = this.data[0][at];
    this.legend.replaceChildren(h("li", { class: "of" }, at < 0 ? "" : `round ${round}${this.hollow.has(round) ? ", before the head refit" : ""}`), ...this.series.map((one, i) => h("li", { class: one.colour },
      h("span", {}, one.label), h("b", {}, this.shown(this.raw[i][at] ?? null)))));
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
        x: { time: false, range: (_, from, to) => ranged(from, to) },
        y: { range: (_, from, to) => heights(from, to, this.zero, this.least, this.limits) },
      },
      axes: [
        { ...axis, grid: { show: false }, incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000], size: 28, label: "round", labelFont: "12px system-ui", labelSize: 16, labelGap: 0 },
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
      return { ...common, width: 0, fill: stroke, points: { show: false }, paths: window.uPlot.paths.bars({ size: [0.72, 34], radius: 0.12 }) };
    }
    return { ...common, dash, fill: kind === "area" ? faded(stroke, 0.08) : undefined, points: { size: 7, fill: stroke } };
  }

  /** Draw the hollow points and the labelled one over the first series. */
  mark(plot) {
    const { ctx, data: [rounds, values] } = plot;
    const leftmost = plot.bbox.left / devicePixelRatio + HALF_LABEL_PIXELS, rightmost = plot.width - HALF_LABEL_PIXELS;
    ctx.save();
    ctx.scale(devicePixelRatio, devicePixelRatio);
    ctx.setLineDash([]);
    rounds.forEach((round, i) => {
      const isHollow = this.hollow.has(round), isLabelled = round === this.labelled;
      if (values[i] === null || !(isHollow || isLabelled)) return;
      const x = plot.valToPos(round, "x", true) / devicePixelRatio, y = plot.valToPos(values[i], "y", true) / devicePixelRatio;
      drawPoint(ctx, x, y, this.series[0].colour, isHollow);
      if (isLabelled) drawLabel(ctx, Math.min(Math.max(x, leftmost), rightmost), y - 9, this.shown(values[i]));
    });
    ctx.restore();
  }

  follow(at) {
    if (this.raw) this.caption(at ?? this.newest);
  }
}

function drawPoint(ctx, x, y, tone, isHollow) {
  Object.assign(ctx, { strokeStyle: colour(tone), fillStyle: colour(isHollow ? "card" : tone), lineWidth: 1.75 });
  ctx.beginPath();
  if (isHollow) for (const [right, down] of DIAMOND) ctx.lineTo(x + right, y + down);
  else ctx.arc(x, y, 4, 0, 2 * Math.PI);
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

function ranged(from, to) {
  if (from === null || to === null) return [0, 10];
  return from === to ? [from - 0.6, to + 0.6] : [from - 0.4, to + 0.4];
}

function heights(from, to, zero, least, [floor, ceiling]) {
  if (from === null || to === null) return [0, 1];
  const low = Math.min(from, zero ? 0 : ceiling - least), spread = Math.max(to - low, least) || Math.abs(to) || 1;
  return [Math.max(floor, zero ? low : low - 0.08 * spread), Math.min(Math.max(to, ceiling), Math.max(to, low + least) + 0.08 * spread)];
}
