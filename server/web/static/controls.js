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

/** Make a change, and show the aggregator's words for it when the page has its result. */
export async function perform(path) {
  const { words, command } = await change(path);
  await refresh();
  if (command) tellWithCommand(words, command); else toast(words);
}

/**
 * Bind the buttons of the heading to a run. `choose(id)` keeps the page on a run; without a name it shows the newest.
 *
 * lacksWorkers: whether the run waits although it has some workers.
 */
export function drawControls(run, mayUseModel, lacksWorkers, choose) {
  const { run_id: id, started_unix_s: started } = run;
  const control = (action, { min_workers: fewer } = {}) => {
    if (action !== "delete") choose(id); // else the page would jump to the next run of the queue
    return perform(ofRun(id, `${action}?started=${started}${fewer ? `&min_workers=${fewer}` : ""}`));
  };
  const ask = (action) => () => confirmThen(ofRun(id, `${action}/effect?started=${started}`), (choice) => control(action, choice));
  const offer = (button, states, press) => {
    const wasFocused = document.activeElement === at(button);
    show(at(button), isOperator() && (!states || states.includes(run.state)));
    at(button).onclick = attempt(press);
    if (wasFocused && at(button).hidden) at("controls").focus(); // the keyboard keeps its place
  };
  offer("pause", ["waiting", "running", ...(until(run) ? ["paused"] : [])], () => control("pause"));
  offer("resume", ["paused", "pausing", "stopped", "failed", ...(lacksWorkers ? ["waiting"] : [])], ask("resume"));
  text(at("resume"), conditionOf(entryOf(run)) === run.state && !lacksWorkers ? "Resume" : "Train now");
  offer("stop", ["waiting", "running", "pausing", "paused"], ask("stop"));
  offer("delete", ["completed", "stopped", "failed"], ask("delete"));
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
export function listWorkerActions(mayRemove) {
  const ask = (action) => (name) => {
    const path = `api/workers/${encodeURIComponent(name)}/${action}`;
    return confirmThen(`${path}/effect`, () => {
      at("boards").focus({ preventScroll: true }); // the button will be gone, and the keyboard keeps its place
      return perform(path);
    });
  };
  return Object.fromEntries(["drain", "forget", ...(mayRemove ? ["remove", "withdraw"] : [])].map((action) => [action, ask(action)]));
}

/** Words with a command to copy stay until the user has read them. */
function tellWithCommand(words, command) {
  const [before, after] = words.split(command);
  tell("Removed", h("p", {}, before), drawCommand(command, "Uninstall"), ...after.split("\n").filter(Boolean).map((line) => h("p", { class: "hint" }, line)));
}
