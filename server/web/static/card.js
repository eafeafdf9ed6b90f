// The card of a board: its answers, its part in the shown run, and its folded details. An invitation has one too.

import { nameOf } from "./models.js";
import { ownFigures } from "./own.js";
import { h, redraw, show, text } from "./shared/dom.js";
import { amount, bytes, count, duration, joules, MISSING, number, percent } from "./shared/format.js";
import { inWords } from "./state.js";

const GONE = new Set(["lost", "left", "away", "no-data", "removed"]);
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
const MAIN_FIGURES = 3;

export class BoardCard {
  constructor(name) {
    this.pill = h("span");
    this.answers = h("div", { class: "answers" });
    this.words = h("span");
    this.percent = h("span", { class: "soft" });
    this.track = h("div", { class: "track thin", role: "progressbar", "aria-label": `Steps of ${name}`, "aria-valuemin": "0", "aria-valuemax": "100" }, h("i"));
    this.progress = h("div", { class: "steps-done" }, h("div", { class: "progress-words" }, this.words, this.percent), this.track);
    this.reason = h("p", { class: "reason" });
    this.figures = h("dl", { class: "figures" });
    this.holds = h("dl", { class: "holds" });
    this.page = h("p", { class: "page-link" });
    this.more = h("dl", { class: "figures" });
    this.action = h("p", { class: "do" });
    this.foot = h("div", { class: "foot" }, this.page, h("details", {}, h("summary", { "aria-label": `Details of ${name}` }, "Details"), this.more, this.action));
    this.root = h("article", {}, h("header", {}, h("h2", { title: name }, name), this.pill), this.reason, this.answers, this.progress, this.figures, this.holds, this.foot);
  }

  /** Show a member of `Fleet.join`. Returns the card's element. */
  fill(member, state, actions) {
    const { name, board, invitation, inRun, state: now } = member;
    this.root.className = `card worker ${now} ${GONE.has(now) ? "gone" : ""}`;
    this.pill.className = `pill ${now}`;
    text(this.pill, `${member.symbol} ${inWords(now)}`);
    const reason = findProblem(member, state);
    show(this.reason, Boolean(reason));
    text(this.reason, reason);
    const answers = describeAnswers(member);
    redraw(this.answers, answers, () => answers && drawAnswers(answers));
    this.fillProgress(member, state);
    const ofRun = inRun ? [...ownFigures(state, name, board), ...runFigures(member)].filter(isKnown) : [];
    const main = ofRun.slice(0, MAIN_FIGURES), more = [...ofRun.slice(MAIN_FIGURES), ...machineFigures(member).filter(isKnown)];
    const holds = (board ? [["at", board.address], ["data", dataOf(board)], ["model", modelsOf(board)]] : invitation ? describeInvitation(invitation) : [["was in run", state.id]]).filter(isKnown);
    for (const [list, figures] of [[this.figures, main], [this.holds, holds], [this.more, more]]) redraw(list, figures, () => figures.map(drawFigure));
    redraw(this.page, [board?.activity?.page_url], () => pageLink(name, board?.activity?.page_url));
    const offered = listActions(member, actions);
    redraw(this.action, offered.map(({ label }) => label), () => offered.map(({ draw }) => draw()));
    if (invitation && this.action.parentNode !== this.foot) this.foot.replaceChildren(this.action);
    return this.root;
  }

  fillProgress({ inRun, state: now }, state) {
    const { worker, part } = inRun ?? {}, features = worker?.features;
    show(this.progress, Boolean(inRun) && state.training && !GONE.has(now));
    const done = features?.done ?? (part?.steps ? part.step / part.steps : 0);
    text(this.words, features ? features.text : part?.steps ? `step ${part.step} of ${part.steps}` : "no step yet");
    text(this.percent, part?.steps && !features ? percent(done, 0) : "");
    this.track.firstChild.style.width = `${100 * done}%`;
    this.track.setAttribute("aria-valuenow", Math.round(100 * done));
  }
}

/** A figure is [label, value, provenance, what it is of, a class for the value]. */
const drawFigure = ([label, value, kind, of, tone]) => h("div", { class: kind ?? null, title: kind ?? null, "data-label": label },
  h("dt", {}, label), h("dd", { class: tone || null }, value, of ? h("small", {}, ` ${of}`) : null));

const isKnown = ([, value]) => Boolean(value) && value !== MISSING;

/** What an operator can do with a member, the most final last. `actions` has a function for each label that is possible here. */
export function listActions({ name, board, invitation, state: now }, actions) {
  const isOpen = invitation?.used < invitation?.uses, isRevoked = now === "removed";
  const labels = invitation ? [isOpen ? "Withdraw" : invitation.uses === 1 && "Remove"]
    : board ? [board.connected ? now !== "leaving" && "Drain" : "Forget", !isRevoked && "Remove"] : [];
  return labels.filter((label) => label && actions?.[label.toLowerCase()]).map((label) => ({ label,
    draw: () => h("button", { type: "button", class: "small", "aria-label": `${label} ${name}`, onclick: () => actions[label.toLowerCase()](name) }, label) }));
}

function describeInvitation({ uses, used, address, data_name: data, expires_unix_s: expires }) {
  return [["used", uses > 1 && `${used} of ${uses}`], ["expires in", duration(Math.max(0, expires - Date.now() / 1000))], ["at", address], ["data", data]];
}

/** What is wrong with a member now, or else its last error. */
export function findProblem(member, state) {
  const { board, invitation, ageS } = member;
  if (invitation) return invitation.last_error;
  return findReason(member, state) || (board?.last_error ? `${ago(board.last_error_age_s + ageS)}: ${board.last_error}` : "");
}

function findReason({ board, inRun, state: now }, state) {
  if (now === "removed") return "its certificate is revoked";
  const [fault] = board?.data_faults ?? [];
  const lack = fault && `the data folder '${fault.data}' ${fault.problem}${fault.extent ? ` (${fault.extent})` : ""}`;
  if (now === "no-data") return fault?.data === state.run.data?.name && lack ? lack : `does not have the data set ${state.run.data?.name ?? ""}`;
  if (now === "quarantined") return board?.quarantined || inRun?.worker.quarantined;
  if (now === "lost" && board?.last_error && board.last_error_age_s < board.heartbeat_age_s) return board.last_error;
  if (now === "lost") return (inRun?.part?.state === "lost" && inRun.part.reason) || (board ? "the connection broke" : "it is not on the list any more");
  if (board?.connected && board.serving_problem) return `cannot predict: ${board.serving_problem}`;
  if (board?.connected && board.model_problem) return board.model_problem;
  return ["failed", "rejected"].includes(now) ? inRun?.part?.reason ?? "" : lack ?? "";
}

/** The last answer, and the figures of the recent ones; null for a board that answers no predictions. */
function describeAnswers({ board, ageS }) {
  const { activity } = board ?? {};
  if (!activity) return board?.serves ? { remark: "Its version does not report answers: update the board." } : null;
  if (activity.withheld) return { remark: "It keeps its answers to itself (--data-tells name)." };
  const { last_class: label, last_unknown: unknown, answers } = activity, when = activity.last_age_s === null ? "" : ago(activity.last_age_s + ageS);
  const share = (name, value, isHigh) => [name, percent(value, 0), "counted", "", isHigh && "warn"];
  return {
    last: (unknown ? "unknown" : label) ?? (when || "none yet"), tone: unknown ? "warn" : when ? "" : "soft", beside: label ? when : "",
    title: answers ? `The shares are of its last ${answers} answers.` : "It has given no answer in the last hour.",
    figures: [share("unknown", activity.unknown_share, board.many_unknown), share("failed", activity.failed_share, activity.failed_share > 0.5), ["frames to label", count(activity.waiting_frames), "counted"]].filter(isKnown),
  };
}

function drawAnswers({ remark, last, tone, beside, title, figures }) {
  if (remark) return h("p", { class: "soft remark" }, remark);
  return [h("p", { class: "soft remark" }, "Last answer"), h("p", { class: "last" }, h("strong", { class: tone, title: last }, last), h("span", { class: "soft" }, beside)),
    h("dl", { class: "figures", title }, ...figures.map(drawFigure))];
}

/** The address is the board's own word, so its host is shown. One on a board's loopback interface would lead to the viewer's machine. */
function pageLink(name, url) {
  if (!url || !URL.canParse(url)) return null;
  const { protocol, host, hostname, origin } = new URL(url);
  if (!["http:", "https:"].includes(protocol)) return null;
  if (LOOPBACK.test(hostname) && !LOOPBACK.test(location.hostname)) return h("span", { class: "soft" }, `Its page is at ${host}, only on the board itself`);
  return [h("a", { href: origin, target: "_blank", rel: "noopener noreferrer", "aria-label": `Open the page of ${name}` }, "Open its page"), " ", h("span", { class: "soft" }, host)];
}

function runFigures({ inRun: { worker, part, billed, up, down }, state: now }) {
  // During a task, loss and firing rate are those of the last step.
  const newest = part?.loss != null && part.state !== "done" ? part : billed ?? {};
  // The number of samples in a step is unknown before the first result.
  const [samples, steps] = GONE.has(now) ? [] : [worker.samples_per_s, part?.steps_per_s];
  return [
    ["training loss", number(newest.loss), "measured"], [samples ? "samples/s" : "steps/s", amount(samples || steps), "measured"],
    ["round’s energy", joules(billed?.energy_j), "modelled"], ["firing rate", percent(newest.spike_rate), "measured"],
    ["sent", bytes(up), "measured"], ["received", bytes(down), "measured"],
  ];
}

function machineFigures({ board, inRun, ageS }) {
  const { chip, cores: many, version } = { ...board, ...inRun?.worker }, [release, commit] = (board?.version ?? version ?? "").split("+g");
  const figures = [["chip", chip, null, many && `${many} ${many === 1 ? "core" : "cores"}`], ["version", release, null, commit?.slice(0, 7)]];
  return board ? [...figures, ["device", board.device], ["last seen", ago(board.heartbeat_age_s + ageS)], ["memory", board.rss_bytes && bytes(board.rss_bytes), "measured"],
    ["temperature", board.temperature_c !== null && `${Math.round(board.temperature_c)} °C`, "measured", board.rested_s && `paused ${duration(board.rested_s)}`]] : figures;
}

export const dataOf = ({ data }) => Object.entries(data).map(([name, examples]) => (examples ? `${name} (${count(examples)})` : name)).join(", ");

/** The models with which a board answers, the default first. */
function modelsOf({ serves, models: held }) {
  if (!serves) return "";
  if (!held) return "not reported: update the board";
  return held.map((model) => (held.length > 1 ? `${model.data}: ${nameOf(model)}` : nameOf(model))).join(", ") || "none yet";
}

/** A time in the past, in steps that seldom change. */
export function ago(ageS) {
  const [unit, size] = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]].find(([, seconds]) => ageS >= seconds) ?? [];
  return ageS < 15 ? "just now" : `${Math.floor(ageS / size)} ${unit} ago`;
}
