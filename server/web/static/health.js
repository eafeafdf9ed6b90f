// Whether all boards are well, and what needs attention.

import { findProblem, isTroubled } from "./board.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { countStates, inWords } from "./state.js";

const MAX_DOTS = 100;
/** An operator has sent these boards away, so they are not missed. */
const DISMISSED = new Set(["left", "removed"]);

/** The card on the first screen. Its height does not depend on the number of boards or alerts. */
export function drawHealth(members, state, alerts) {
  const boards = members.filter((member) => member.board && !DISMISSED.has(member.board.condition));
  const troubled = boards.filter((member) => isTroubled(member, state));
  const [tone, words] = judge(boards, troubled.length, alerts);
  at("health").dataset.tone = tone;
  text(at("health-words"), words);
  const more = alerts.length > 1 ? `${alerts.length} alerts. ` : "";
  const problem = troubled.length ? `${troubled[0].name}: ${findProblem(troubled[0], state)}` : alerts[0]?.summary;
  text(at("health-detail"), problem ? more + problem : countStates(boards));
  const dots = [...new Set([...troubled, ...boards])].slice(0, MAX_DOTS).map((member) => ({
    class: troubled.includes(member) ? "bad" : member.board.connected ? "good" : "soft", title: `${member.name}: ${inWords(member.state)}` }));
  redraw(at("health-dots"), dots, () => dots.map((attributes) => h("i", attributes)));
}

/** A tone and a sentence. An alert can be about a board that trains, such as a hot one, so then none is called well. */
function judge(boards, troubled, alerts) {
  const all = boards.length, connected = boards.filter(({ board }) => board.connected).length;
  if (troubled) return ["bad", all === 1 ? "The worker has a problem" : `${troubled} of ${all} workers ${troubled === 1 ? "has" : "have"} a problem`];
  const tone = alerts.length ? "warn" : "soft", subject = all === 1 ? "The worker is" : `All ${all} workers are`;
  if (!connected) return [tone, "No worker is connected"];
  if (connected < all) return [tone, `${connected} of ${all} workers ${connected === 1 ? "is" : "are"} connected`];
  return alerts.length ? [tone, `${subject} connected`] : ["good", `${subject} well`];
}

/** Each alert with its remedy; nothing if all is well. */
export function drawAttention(alerts) {
  show(at("attention"), alerts.length > 0);
  redraw(at("attention-list"), alerts, () => alerts.map(({ severity, summary, detail, action }) => h("li", { class: severity },
    h("strong", {}, summary), detail ? h("span", { class: "detail" }, `${detail}. `) : null, h("span", {}, ...marked(action)))));
}
