// The model in use for each data name, and the dialog that chooses another one.

import { ofRun } from "./api.js";
import { perform } from "./controls.js";
import { attempt, onSubmit } from "./shared/actions.js";
import { get } from "./shared/requests.js";
import { isOperator } from "./shared/session.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { quality, scoreName } from "./shared/format.js";

const FOLLOW = "";

/** A model as the command line names it. */
export const nameOf = ({ run, round }) => `${run}@${round}`;

/** A line for each data name that a board predicts with. */
export function drawModels(models, boards) {
  const serving = boards.filter((board) => board.serves);
  const shown = serving.length ? models.filter(({ data }) => data || serving.some((board) => !Object.keys(board.data).length)) : [];
  show(at("in-use"), shown.length > 0);
  redraw(at("in-use"), [shown, isOperator()], () => shown.map(line));
}

function line(model) {
  const { data, run, round, pinned, missing, followed } = model, subject = data || "workers without local data";
  const button = (label, onclick, role = "pin") => h("button", { type: "button", class: "small", "data-key": `${data} ${role}`, "aria-label": `${label} the model for ${subject}`, onclick: attempt(onclick) }, label);
  const pin = () => perform(ofRun(run, `use?round=${round}`));
  const unpin = () => perform(`api/models/unpin?data=${encodeURIComponent(data)}`);
  const remark = missing ? h("span", { class: "warn" }, "Its run’s folder is missing, so it reaches no further workers.")
    : h("span", { class: "soft" }, pinned ? `without the pin: ${nameOf(followed)}` : "the current model of this run");
  return h("li", {}, h("span", {}, `Deployed model for ${subject}: `, h("strong", {}, nameOf(model))), pinned ? h("span", { class: "pill paused" }, "pinned") : null, remark,
    isOperator() ? h("span", { class: "do" }, pinned ? button("Unpin", unpin) : missing ? null : button("Pin", pin), model.runs.length ? button("Choose", () => open(model, subject), "choose") : null) : null);
}

function open(model, subject) {
  text(at("choose-title"), `Model for ${subject}`);
  at("choose-run").replaceChildren(...model.runs.map((name) => h("option", { selected: name === model.run }, name)));
  at("choose-run").onchange = () => listRounds(model);
  at("choose").showModal();
  listRounds(model);
}

async function listRounds(model) {
  const run = at("choose-run").value;
  text(at("choose-error"), "");
  at("choose-round").replaceChildren();
  try {
    const { headline, models } = await get(ofRun(run, "models"));
    if (run !== at("choose-run").value) return;
    const label = ({ round, best, metrics }) => [`Pin round ${round}`, headline in metrics && `${scoreName(headline)} ${quality(headline)(metrics[headline])}`, best && "best"].filter(Boolean).join(", ");
    at("choose-round").replaceChildren(h("option", { value: FOLLOW }, "Follow its current model"),
      ...models.map((one) => h("option", { value: one.round, selected: model.pinned && run === model.run && one.round === model.round }, label(one))));
  } catch (error) {
    text(at("choose-error"), error.message);
  }
}

at("choose-close").onclick = () => at("choose").close();

onSubmit(at("choose-form"), async () => {
  const run = at("choose-run").value, round = at("choose-round").value;
  if (!at("choose-round").length) return;
  await perform(ofRun(run, round === FOLLOW ? "use" : `use?round=${round}`));
  at("choose").close();
});
