// What the page says of a board or an invitation, which is a member of `Fleet.join`.

import { nameOf } from "./models.js";
import { ownFigures } from "./own.js";
import { bytes, count, duration, joules, MISSING, number, percent } from "./shared/format.js";

const GONE = new Set(["lost", "left", "away", "no-data", "removed", "refused", "former"]);

/** The texts of a row's last columns: data, address, version and last contact. */
export function listCells({ board, invitation, ageS }) {
  if (board) return [dataOf(board), board.address, board.version.split("+g")[0], ago(board.heartbeat_age_s + ageS)];
  if (!invitation) return ["", "", "", ""];
  const { address, data_name: data, contact_age_s: age } = invitation;
  return [data, address, "", age === null ? "" : ago(age)];
}

/** What a member does, or did last. `done` is the finished fraction of its task, if it has one. */
export function describeActivity(member, state) {
  const { board, invitation, inRun, state: now } = member, { worker, part, billed } = inRun ?? {};
  if (invitation) return { words: `${invitation.is_upgrade ? "upgrades installed boards, " : ""}expires in ${timeLeft(invitation)}` };
  if (inRun && state.training && !GONE.has(now)) {
    if (worker.transfer) return { words: worker.transfer.text, done: worker.transfer.done };
    if (worker.features) return { words: worker.features.text, done: worker.features.done };
    if (part?.steps) return { words: `step ${part.step} of ${part.steps}`, done: part.step / part.steps };
  }
  if (!board) return { words: member.hasCertificate ? "can join with its certificate" : `was in run ${state.id}` };
  const [, answer, , when] = answerFigures(member)[0] ?? [];
  if (when) return { words: `answered “${answer}” ${when}` };
  if (billed) return { words: `trained in round ${billed.round}` };
  return { words: now === "idle" ? "waits for a task" : "" };
}

/** The figures of an open row, as [title, figures]. A figure is [label, value, provenance, what it is of, a class for the value]. */
export function groupFigures(member, state) {
  const { name, board, invitation, inRun } = member;
  const groups = invitation ? [["Invitation", describeInvitation(invitation)]] : [
    ["In this run", inRun ? [...ownFigures(state, name, board), ...runFigures(member)] : []],
    ["Predictions", board ? [["model", modelsOf(board)], ...answerFigures(member)] : []],
    ["Machine", machineFigures(member)],
  ];
  return groups.map(([title, figures]) => [title, figures.filter(isKnown)]).filter(([, figures]) => figures.length);
}

const isKnown = ([, value]) => Boolean(value) && value !== MISSING;

/** What an operator can do with a member, the most final last. `actions` has a function for each label that is possible here. */
export function listActions({ board, invitation, hasCertificate, state: now }, actions) {
  const isOpen = invitation?.used < invitation?.uses, isRevoked = now === "removed";
  const labels = invitation ? [isOpen ? "Withdraw" : invitation.uses === 1 && "Remove"]
    : board ? [board.connected ? now !== "leaving" && "Drain" : "Forget", !isRevoked && "Remove"] : [hasCertificate && "Remove"];
  return labels.filter((label) => label && actions?.[label.toLowerCase()]);
}

const timeLeft = (invitation) => duration(Math.max(0, invitation.expires_unix_s - Date.now() / 1000));

function describeInvitation(invitation) {
  const { uses, used, address, data_name: data } = invitation;
  return [["used", !invitation.is_upgrade && `${used} of ${uses}`], ["expires in", timeLeft(invitation)], ["address", address], ["data", data]];
}

/** Whether something is wrong with a board now. One that has other data than the run is well. */
export function isTroubled(member, state) {
  if (!member.board || member.state === "removed") return false;
  return Boolean(findReason(member.state === "no-data" ? { ...member, state: "idle" } : member, state));
}

/** What is wrong with a member now, or else its last error. */
export function findProblem(member, state) {
  const { board, invitation, ageS } = member;
  if (invitation) return invitation.last_error;
  return findReason(member, state) || (board?.last_error ? `${ago(board.last_error_age_s + ageS)}: ${board.last_error}` : "");
}

function findReason({ board, inRun, state: now }, state) {
  if (now === "removed") return "its certificate is revoked";
  if (board?.refusal) return board.refusal;
  const [fault] = board?.data_faults ?? [];
  const lack = fault && `the data folder '${fault.data}' ${fault.problem}${fault.extent ? ` (${fault.extent})` : ""}`;
  if (now === "no-data") return fault?.data === state.run.data?.name && lack ? lack : `does not have the data set ${state.run.data?.name ?? ""}`;
  if (now === "quarantined") return board?.quarantined || inRun?.worker.quarantined;
  if (now === "former") return inRun?.worker.lacks_data ? `did not have the data set ${state.run.data?.name ?? ""}` : "";
  if (now === "lost" && board.last_error && board.last_error_age_s < board.heartbeat_age_s) return board.last_error;
  if (now === "lost") return (inRun?.part?.state === "lost" && inRun.part.reason) || "the connection broke";
  if (board?.connected && board.serving_problem) return `cannot predict: ${board.serving_problem}`;
  if (board?.connected && board.frames_problem) return `cannot save frames: ${board.frames_problem}`;
  if (board?.connected && board.model_problem) return board.model_problem;
  return ["failed", "rejected"].includes(now) ? inRun?.part?.reason ?? "" : lack ?? "";
}

/** The last answer, and the figures of the recent ones; none for a board that answers no predictions. */
function answerFigures({ board, ageS }) {
  const { activity } = board;
  if (!activity) return [];
  if (activity.withheld) return [["answers", "kept private (--data-tells name)"]];
  const { last_class: label, last_unknown: unknown, answers } = activity, when = activity.last_age_s === null ? "" : ago(activity.last_age_s + ageS);
  const share = (name, value, isHigh) => [name, percent(value, 0), "counted", `of the last ${answers}`, isHigh && "warn"];
  return [
    ["last answer", (unknown ? "unknown" : label) ?? (when || "none yet"), null, label && when, unknown && "warn"],
    share("unknown", activity.unknown_share, board.many_unknown), share("failed", activity.failed_share, activity.failed_share > 0.5),
    ["frames to label", count(activity.waiting_frames), "counted"],
  ];
}

function runFigures({ inRun: { worker, part, billed, up, down }, state: now }) {
  // During a task, loss and firing rate are those of the last step.
  const newest = part?.loss != null && part.state !== "done" ? part : billed ?? {};
  // The number of samples in a step is unknown before the first result.
  const [samples, steps] = GONE.has(now) ? [] : [worker.samples_per_s, part?.steps_per_s];
  return [
    ["training loss", number(newest.loss), "measured"], [samples ? "samples/s" : "steps/s", number(samples || steps), "measured"],
    ["round’s energy", joules(billed?.energy_j), "modelled"], ["firing rate", percent(newest.spike_rate), "measured"],
    ["sent", bytes(up), "measured"], ["received", bytes(down), "measured"],
    ...["download", "work", "upload"].map((phase) => [`round’s ${phase}`, duration(billed?.[`${phase}_s`]), "measured"]),
  ];
}

function machineFigures({ board, inRun, ageS }) {
  const { chip, cores: many, version } = { ...board, ...inRun?.worker }, [release, commit] = (board?.version ?? version ?? "").split("+g");
  const figures = [["chip", chip, null, many && `${many} ${many === 1 ? "core" : "cores"}`], ["version", release, null, commit?.slice(0, 7)]];
  return board ? [...figures, ["device", board.device], ["address", board.address], ["data", dataOf(board)], ["last seen", ago(board.heartbeat_age_s + ageS)], ["memory", board.rss_bytes && bytes(board.rss_bytes), "measured"],
    ["temperature", board.temperature_c !== null && `${Math.round(board.temperature_c)} °C`, "measured", board.rested_s && `paused ${duration(board.rested_s)}`]] : figures;
}

const dataOf = ({ data }) => Object.entries(data).map(([name, examples]) => (examples ? `${name} (${count(examples)})` : name)).join(", ");

/** The models with which a board answers, the default first. */
function modelsOf({ serves, models: held }) {
  if (!serves) return "";
  return held.map((model) => (held.length > 1 ? `${model.data}: ${nameOf(model)}` : nameOf(model))).join(", ") || "none yet";
}

/** A time in the past, in steps that seldom change. */
function ago(ageS) {
  const [unit, size] = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]].find(([, seconds]) => ageS >= seconds) ?? [];
  return ageS < 15 ? "just now" : `${Math.floor(ageS / size)} ${unit} ago`;
}
