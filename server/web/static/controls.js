// The buttons that change a run or a worker. Each acts on the object that the page showed when it was pressed.

import { download, ofRun } from "./api.js";
import { drawCommand } from "./command.js";
import { conditionOf, entryOf, until } from "./own.js";
import { attempt, confirmThen, tell } from "./shared/actions.js";
import { at, h, show, text } from "./shared/dom.js";
import { change } from "./shared/requests.js";
import { isOperator, refresh } from "./shared/session.js";
import { toast } from "./shared/shell.js";
import { startAgain } from "./start.js";

const LEAVES_REFITS = "A continual run refits its head without this worker's examples, which reveals the worker's feature statistics to the aggregator.";

/** Make a change, and say so when the page shows it. Returns the answer. */
export async function perform(path, done) {
  const answer = await change(path);
  await refresh();
  if (done) toast(done);
  return answer;
}

/** Bind the buttons of the heading to a run. `choose(id)` keeps the page on a run; without a name it shows the newest. */
export function drawControls(run, mayUseModel, choose) {
  const { run_id: id, started_unix_s: started } = run;
  const control = (action, done) => perform(ofRun(id, `${action}?started=${started}`), done);
  const stayAndControl = (action, done) => {
    choose(id); // else the page would jump to the next run of the queue
    return control(action, done);
  };
  const offer = (button, states, press) => {
    const wasFocused = document.activeElement === at(button);
    show(at(button), isOperator() && (!states || states.includes(run.state)));
    at(button).onclick = attempt(press);
    if (wasFocused && at(button).hidden) at("controls").focus(); // the keyboard keeps its place
  };
  offer("pause", ["waiting", "running", ...(until(run) ? ["paused"] : [])], () => stayAndControl("pause", `${id} pauses${run.state === "running" ? " at the end of this round" : ""}.`));
  offer("resume", ["paused", "pausing", "stopped", "failed"], () => stayAndControl("resume", `${id} continues.`));
  text(at("resume"), conditionOf(entryOf(run)) === run.state ? "Resume" : "Train now");
  offer("stop", ["waiting", "running", "pausing", "paused"], () => confirmThen(`Stop ${id}?`, "Its model and report are kept. You can resume it later.", "Stop",
    () => stayAndControl("stop", `${id} stops after the current step.`)));
  offer("delete", ["completed", "stopped", "failed"], () => confirmThen(`Delete ${id}?`, "Its models, its report and its log are deleted for good. Download the model first if you need it.", "Delete",
    () => control("delete", `${id} is deleted.`)));
  offer("again", null, () => startAgain(id));
  at("report-link").href = ofRun(id, "report");
  offerDownload("model-link", mayUseModel, ofRun(id, "model"), `${id}.safetensors`, "Preparing the model file…");
  offerDownload("onnx-link", mayUseModel, ofRun(id, "model?format=onnx"), `${id}-onnx.zip`, "Exporting and checking the model…");
}

function offerDownload(link, isPossible, path, name, words) {
  show(at(link), isPossible);
  at(link).href = path;
  at(link).onclick = attempt((event) => {
    event.preventDefault();
    toast(words);
    return download(path, name);
  });
}

/** What an operator can do with a worker or an invitation: a function of its name for each label of `listActions`. */
export function listWorkerActions({ mayRemove, hasContinualRun }) {
  const ofWorker = (name, action) => `api/workers/${encodeURIComponent(name)}/${action}`, effect = hasContinualRun ? ` ${LEAVES_REFITS}` : "";
  const always = {
    drain: (name) => confirmThen(`Drain ${name}?`, "It finishes its task and leaves. The run continues without it. It stays away, with its camera and predictions, until you start it on its board.", "Drain",
      () => perform(ofWorker(name, "drain"), `${name} will leave after its task.`)),
    forget: (name) => confirmThen(`Forget ${name}?`, `It leaves this list, and runs no longer wait for it. It can join again.${effect}`, "Forget",
      () => perform(ofWorker(name, "forget"), `${name} is forgotten.`)),
  };
  const withCertificates = {
    remove: (name) => confirmThen(`Remove ${name}?`, `Its certificate is revoked, and it leaves this list. To come back, it needs a new invitation.${effect}`, "Remove",
      async () => tellRemoval(name, await perform(ofWorker(name, "remove")))),
    withdraw: (name) => confirmThen(`Withdraw the invitation ${name}?`, "Its command stops working. Boards that have joined with it stay.", "Withdraw",
      () => perform(ofWorker(name, "withdraw"), `The invitation ${name} is withdrawn.`)),
  };
  return mayRemove ? { ...always, ...withCertificates } : always;
}

function tellRemoval(name, { words, command }) {
  if (!words.includes(command)) return toast(words);
  const [before, after] = words.split(command);
  return tell(`Removed ${name}`, h("p", {}, before), drawCommand(command, `Uninstall ${name}`), ...after.split("\n").filter(Boolean).map((line) => h("p", { class: "hint" }, line)));
}
