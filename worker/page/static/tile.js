// One waiting frame or example: its image, and the model's guess.

import { at, h, redraw, s, text } from "./shared/dom.js";
import { percent } from "./shared/format.js";

/** In the name of a frame that the user has kept. */
const KEPT = "-kept.";

/** The date and the time in a frame's name, by the board's clock. */
function readTime(name) {
  const found = /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)/.exec(name);
  return found ? [found.slice(1, 4).join("-"), found.slice(4).join(":")] : ["", name];
}

/** All tiles get the shape of the first frame, so that the grid stays still while more arrive. */
function takeShape({ target }) {
  const { style } = at("frames");
  if (!style.getPropertyValue("--shape")) style.setProperty("--shape", Math.min(2, Math.max(0.85, target.naturalWidth / target.naturalHeight)));
}

export class Tile {
  /** `pick(name, event)` is called for a tap on the image, and `accept(frame)` for one on the guess. `label` is null while the frame waits. */
  constructor(name, label, pick, accept) {
    const source = label ? `api/example?path=${encodeURIComponent(name)}` : `api/frames/${encodeURIComponent(name)}`;
    const time = readTime(name.split("/").at(-1)), when = time.join(" ").trim();
    const enlarge = () => {
      at("large-image").src = `${source}${label ? "&" : "?"}whole`;
      text(at("large-time"), when);
      at("large").showModal();
    };
    this.label = label;
    this.time = time[1];
    this.picker = h("button", { type: "button", class: "pick", title: when, onclick: (event) => pick(name, event) },
      h("img", { loading: "lazy", src: source, alt: `Frame of ${when}`, draggable: "false", onload: takeShape }));
    this.guess = h("button", { type: "button", class: "guess", onclick: () => accept(this.frame) });
    this.badge = h("span", { class: "badge" });
    const icon = s("svg", { viewBox: "0 0 14 14", width: 13, height: 13, "aria-hidden": "true" },
      s("path", { d: "M8.5 1.5h4v4M5.5 12.5h-4v-4M12.5 1.5l-4 4M1.5 12.5l4-4", fill: "none", stroke: "currentColor", "stroke-width": 1.5 }));
    this.node = h("li", { "data-name": name }, this.picker, this.badge,
      h("div", { class: "caption" }, this.guess, h("button", { type: "button", class: "ghost", "aria-label": `Enlarge the frame of ${when}`, onclick: enlarge }, icon)));
  }

  /** `isSaving`: whether a change of it is not stored yet. `isTabStop`: whether the Tab key reaches it. */
  draw(frame, { isSelected, isSaving, isTabStop, mayLabel }) {
    for (const button of this.node.querySelectorAll("button")) button.tabIndex = isTabStop ? 0 : -1;
    const best = frame.guess?.classes?.[0];
    this.frame = frame;
    this.node.classList.toggle("selected", isSelected);
    this.picker.setAttribute("aria-pressed", isSelected);
    const differs = Boolean(best) && best.class !== this.label, isDoubted = differs && Boolean(this.label);
    const badges = { "saving…": isSaving, doubtful: isDoubted, kept: !this.label && frame.name.includes(KEPT), unknown: frame.guess?.unknown };
    text(this.badge, Object.keys(badges).find((words) => badges[words]) ?? "");
    this.badge.hidden = !this.badge.textContent;
    this.node.classList.toggle("saving", isSaving);
    this.guess.disabled = !differs || !mayLabel || isSaving;
    this.guess.title = differs ? `Accept the guess ${best.class}` : frame.guess?.error ?? "";
    redraw(this.guess, [best], () => (best ? [h("span", {}, differs ? `${best.class}?` : best.class), h("small", {}, percent(best.confidence, 0))] : h("small", {}, this.time)));
  }

  focus() {
    this.picker.focus({ preventScroll: true });
    this.picker.scrollIntoView({ block: "nearest", behavior: "instant" });
  }
}
