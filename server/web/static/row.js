// The row of a board or an invitation. A click opens its figures and actions below it.

import { describeActivity, findProblem, groupFigures, isTroubled, listActions, listCells } from "./board.js";
import { h, redraw, show, text } from "./shared/dom.js";
import { inWords } from "./state.js";

const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
const PLAIN_CELLS = 4;

export class BoardRow {
  constructor(name) {
    this.opener = h("button", { type: "button", class: "opener", "aria-expanded": "false" }, name);
    this.pill = h("span");
    this.track = h("span", { class: "track thin", role: "progressbar", "aria-label": `Steps of ${name}`, "aria-valuemin": "0", "aria-valuemax": "100" }, h("i"));
    this.activity = h("span");
    this.problem = h("p");
    this.cells = Array.from({ length: PLAIN_CELLS }, () => h("td", { class: "wide-only" }));
    const row = h("tr", { onclick: () => this.toggle() }, h("th", { scope: "row" }, this.opener), h("td", {}, this.pill),
      h("td", { class: "activity" }, h("p", {}, this.track, this.activity), this.problem), ...this.cells);
    this.groups = h("div", { class: "groups" });
    this.actions = h("p", { class: "do" });
    this.details = h("tr", { class: "opened", hidden: true }, h("td", { colspan: row.children.length }, this.groups, this.actions));
    this.root = h("tbody", { class: "worker" }, row, this.details);
  }

  toggle() {
    show(this.details, this.details.hidden);
    this.opener.setAttribute("aria-expanded", !this.details.hidden);
    const { member, state, actions } = this.shown;
    this.fill(member, state, actions);
  }

  /** Show a member of `Fleet.join`. Returns the element with both rows. */
  fill(member, state, actions) {
    this.shown = { member, state, actions };
    this.pill.className = `pill ${member.state}`;
    text(this.pill, inWords(member.state));
    const { words, done = null } = describeActivity(member, state);
    text(this.activity, words);
    show(this.track, done !== null);
    this.track.firstChild.style.width = `${100 * done}%`;
    this.track.setAttribute("aria-valuenow", Math.round(100 * done));
    this.problem.className = isTroubled(member, state) ? "problem bad" : "problem";
    text(this.problem, findProblem(member, state));
    listCells(member).forEach((cell, i) => text(this.cells[i], cell));
    if (!this.details.hidden) this.fillDetails(member, state, actions);
    return this.root;
  }

  fillDetails(member, state, actions) {
    const { name, board } = member, groups = groupFigures(member, state);
    redraw(this.groups, groups, () => groups.flatMap(([title, figures]) => [h("h3", {}, title), h("dl", { class: "figures" }, ...figures.map(drawFigure))]));
    const labels = listActions(member, actions), url = board?.activity?.page_url;
    const drawButton = (label) => h("button", { type: "button", class: "small", "data-key": label, "aria-label": `${label} ${name}`, onclick: () => this.shown.actions[label.toLowerCase()](name) }, label);
    redraw(this.actions, [labels, url], () => labels.map(drawButton).concat(pageLink(name, url)));
  }
}

const drawFigure = ([label, value, kind, of, tone]) => h("div", { class: kind ?? null, title: kind ?? null, "data-label": label },
  h("dt", {}, label), h("dd", { class: tone || null }, value, of ? h("small", {}, ` ${of}`) : null));

/** The address is the board's own word, so its host is shown. One on a board's loopback interface would lead to the viewer's machine. */
function pageLink(name, url) {
  if (!url || !URL.canParse(url)) return null;
  const { protocol, host, hostname, origin } = new URL(url);
  if (!["http:", "https:"].includes(protocol)) return null;
  if (LOOPBACK.test(hostname) && !LOOPBACK.test(location.hostname)) return h("span", { class: "soft" }, `Its page is at ${host}, only on the board itself`);
  return [h("a", { href: origin, target: "_blank", rel: "noopener noreferrer", "aria-label": `Open the page of ${name}` }, "Open its page"), " ", h("span", { class: "soft" }, host)];
}
