// "Add a board": the invitation that installs a worker on a board, or what to change before there can be one.

import { drawCommand } from "./command.js";
import { onSubmit } from "./shared/actions.js";
import { at, h, marked, show, text } from "./shared/dom.js";
import { change } from "./shared/requests.js";
import { isOperator, refresh } from "./shared/session.js";

let names = [], dataName = "", awaited = null;

/** Show the button to operators. */
export function offerInvitation(boards, invitations) {
  names = [...boards, ...invitations].map(({ name }) => name);
  dataName = boards.flatMap((board) => Object.keys(board.data ?? {}))[0] ?? "own";
  show(at("add"), isOperator());
  text(at("invite-progress"), describeProgress(boards, invitations));
}

/** How far the boards of the shown invitation are. */
function describeProgress(boards, invitations) {
  if (!awaited) return "";
  const invitation = invitations.find(({ name }) => name === awaited);
  if (!invitation) return boards.some(({ name, connected }) => name === awaited && connected) ? `${awaited} has joined.` : "";
  if (invitation.last_error) return `A board at ${invitation.address} was refused: ${invitation.last_error}.`;
  if (invitation.uses > 1) return `${invitation.used} of ${invitation.uses} boards have used the invitation.`;
  return invitation.address ? `The board at ${invitation.address} is installing. This takes some minutes.` : "Waiting for the board…";
}

at("add").onclick = () => {
  clearAnswer();
  at("invite-form").reset();
  at("invite-more").open = false;
  drawNameLabel();
  at("invite-name").value = freeName();
  at("invite-data").value = dataName;
  at("invite").showModal();
  at("invite-name").select();
};

const drawNameLabel = () => text(at("invite-name-label"), at("invite-uses").value > 1 ? "Name of the invitation" : "Name");

at("invite-uses").oninput = drawNameLabel;
at("invite-more").addEventListener("invalid", () => { at("invite-more").open = true; }, true);

at("invite-close").onclick = () => at("invite").close();

at("invite-upgrade").onclick = () => showAnswer("api/workers/upgrade").catch((error) => text(at("invite-error"), error.message));

onSubmit(at("invite-form"), () => {
  const folder = at("invite-folder").value.trim();
  const options = new URLSearchParams({ data: folder && `${at("invite-data").value}=${folder}`, extra: at("invite-extra").value, serve: at("invite-serve").value,
    camera: at("invite-camera").value.trim(), page: at("invite-page").value, uses: at("invite-uses").value, hours: at("invite-hours").value });
  const name = at("invite-name").value;
  return showAnswer(`api/workers/${encodeURIComponent(name)}/invite?${options}`, name);
});

function clearAnswer() {
  awaited = null;
  for (const id of ["invite-progress", "invite-error", "invite-problem", "invite-steps"]) at(id).replaceChildren();
}

async function showAnswer(path, name = null) {
  clearAnswer();
  const { steps, problem } = await change(path);
  at("invite-problem").replaceChildren(...marked(problem));
  at("invite-steps").replaceChildren(...steps.map(({ words, command }) => h("li", {}, words, drawCommand(command, words))));
  awaited = name;
  refresh();
  at("invite-progress").scrollIntoView({ block: "nearest" });
}

/** The name after the last one with a number, such as board-3. Compose needs the names worker-N for its containers. */
function freeName() {
  const numbers = names.filter((name) => !name.startsWith("worker-")).map((name) => /^(.*?)(\d+)$/.exec(name)).filter(Boolean);
  const last = numbers.sort((a, b) => Number(a[2]) - Number(b[2])).at(-1);
  return last ? `${last[1]}${Number(last[2]) + 1}` : "board-1";
}
