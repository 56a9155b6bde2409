// The commands that take a change back. The console only shows them.

import { html } from "../lib/dom.js";
import { namespaceAt } from "../lib/kubernetes.js";
import { card } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @typedef {{purpose: string, command: string | undefined}} Undo */

/** Without TLS a page has no clipboard, and the command is only selected. @param {MouseEvent} event */
function copy(event) {
  const command = /** @type {HTMLElement} */ (event.currentTarget).previousElementSibling;
  if (!command) return;
  getSelection()?.selectAllChildren(command);
  navigator.clipboard?.writeText(command.textContent ?? "").catch(() => {});
}

/** @param {Undo} undo */
function row({ purpose, command }) {
  const line = command
    ? html("div.command", {}, html("code", {}, command), html("button", { onclick: copy }, "Copy"))
    : html("p", {}, "A command line cannot hold the zero byte in this key. Choose a prefix above it.");
  return html("div.undo", {}, html("p.note", {}, purpose), line);
}

/** For the key of a deleted namespace. That key alone would come back empty and terminating. @param {Bytes} key */
export function namespaceUndos(key) {
  const name = namespaceAt(key);
  const purpose = "Bring the namespace back, with the objects that were deleted with it";
  return name ? [{ purpose, command: `gravenctl undo --namespace ${name}` }] : undefined;
}

/** @param {Undo[]} undos */
export function undoCard(undos) {
  const note = "The command shows its plan, and acts only with --yes";
  return undos.length > 0 && card({ id: "undo", title: "Undo", note }, undos.map(row));
}
