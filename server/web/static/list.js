// The boards and the open invitations as one table, for a fleet that is too large for cards.

import { ago, dataOf, findProblem, listActions } from "./card.js";
import { h, redraw, show, text } from "./shared/dom.js";
import { inWords } from "./state.js";

const COLUMNS = ["name", "state", "address", "version", "data", "last contact", "last error"];

export const drawHead = () => h("tr", {}, ...COLUMNS.map((name) => h("th", { scope: "col" }, name)), h("th", { scope: "col" }, h("span", { class: "hidden" }, "actions")));

/** The row of a board or an invitation. A click on a board's name shows its card below it. */
export class BoardRow {
  constructor(name, card) {
    this.card = card;
    this.opener = h("button", { type: "button", class: "plain", "aria-expanded": "false", onclick: () => this.toggle() }, name);
    this.pill = h("span");
    this.cells = COLUMNS.slice(2).map((label) => h("td", { "data-label": label }));
    this.action = h("td", { class: "do" });
    this.root = h("tr", {}, h("th", { scope: "row" }, this.opener), h("td", {}, this.pill), ...this.cells, this.action);
    this.holder = h("td", { colspan: COLUMNS.length + 1 });
    this.details = h("tr", { class: "opened", hidden: true }, this.holder);
  }

  toggle() {
    show(this.details, this.details.hidden);
    this.opener.setAttribute("aria-expanded", !this.details.hidden);
    this.fillCard();
  }

  fillCard() {
    const card = this.card.fill(...this.shown);
    if (card.parentNode !== this.holder) this.holder.replaceChildren(card);
  }

  /** Show a member of `Fleet.join`. Returns the rows. */
  fill(member, state, actions) {
    this.shown = [member, state, actions];
    this.pill.className = `pill ${member.state}`;
    text(this.pill, `${member.symbol} ${inWords(member.state)}`);
    [...describe(member), findProblem(member, state)].forEach((words, i) => text(this.cells[i], words));
    const last = listActions(member, actions).slice(-1);
    redraw(this.action, last.map(({ label }) => label), () => last.map(({ draw }) => draw()));
    if (!this.details.hidden) this.fillCard();
    return [this.root, this.details];
  }
}

/** Address, version, data and last contact. */
function describe({ board, invitation, ageS }) {
  if (board) return [board.address, board.version.split("+g")[0], dataOf(board), ago(board.heartbeat_age_s + ageS)];
  if (!invitation) return ["", "", "", ""];
  const { address, data_name: data, contact_age_s: age } = invitation;
  return [address, "", data, age === null ? "" : ago(age)];
}
