// The commands that take a change back. The console only shows them.

import { html } from "../lib/dom.js";
import { undoCommand } from "../lib/shell.js";
import { card } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @typedef {{purpose: string, prefix: Bytes, revision: number}} Undo */

/** Without TLS a page has no clipboard, and the command is only selected. @param {MouseEvent} event */
function copy(event) {
  const command = /** @type {HTMLElement} */ (event.currentTarget).previousElementSibling;
  if (!command) return;
  getSelection()?.selectAllChildren(command);
  navigator.clipboard?.writeText(command.textContent ?? "").catch(() => {});
}

/** @param {Undo} undo */
function row({ purpose, prefix, revision }) {
  const command = undoCommand(prefix, revision);
  const line = command
    ? html("div.command", {}, html("code", {}, command), html("button", { onclick: copy }, "Copy"))
    : html("p", {}, "A command line cannot hold the zero byte in this key. Choose a prefix above it.");
  return html("div.undo", {}, html("p.note", {}, purpose), line);
}

/** @param {Undo[]} undos */
export function undoCard(undos) {
  const note = "Covers all keys that begin with the text. It shows its plan, and acts only with --yes";
  return undos.length > 0 && card({ id: "undo", title: "Undo", note }, undos.map(row));
}
