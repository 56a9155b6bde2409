// The commands that take a change back. The console only shows them.

import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { isObjectKey } from "../lib/kubernetes.js";
import { query } from "../lib/resources.js";
import { card } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { DeletionSummary } from "../lib/messages.js" */
/** @typedef {{purpose: string, command: string | undefined}} Undo */

/** Without TLS a page has no clipboard, and the command is only selected. @param {MouseEvent} event */
function copy(event) {
  const command = /** @type {HTMLElement} */ (event.currentTarget).previousElementSibling;
  if (!command) return;
  getSelection()?.selectAllChildren(command);
  navigator.clipboard?.writeText(command.textContent ?? "").catch(() => {});
}

/** @param {string} command */
export function commandLine(command) {
  return html("div.command", {}, html("code", {}, command), html("button", { onclick: copy }, "Copy"));
}

/** Without an ID, gravenctl must find the beginning of the deletion. @param {DeletionSummary | undefined} deletion */
export function deletionCommand(deletion) {
  return deletion?.id ? `gravenctl undo --deletion ${deletion.id}` : "gravenctl deleted";
}

/** @param {Undo} undo */
function row({ purpose, command }) {
  const line = command
    ? commandLine(command)
    : html("p", {}, "A command line cannot hold the zero byte in this key. Choose a prefix above it.");
  return html("div.undo", {}, html("p.note", {}, purpose), line);
}

/**
 * For a change that deletes an object of Kubernetes, or that is part of its deletion. The version before it may have
 * a `deletionTimestamp`, so Kubernetes would delete that again at once.
 * @param {Bytes} key @param {number | undefined} revision Without it, the member is not asked for the deletion.
 * @returns {Undo[] | undefined}
 */
export function objectUndos(key, revision) {
  if (!isObjectKey(key)) return undefined;
  const found = revision ? query("deletions", { key: btoa(key), revision }).data?.deletions?.at(-1) : undefined;
  const purpose = found?.id
    ? `Take back the deletion of ${visible(found.title ?? "")}, with all that Kubernetes deleted because of it`
    : "Find the deletion that this belongs to, and the command that takes it back";
  return [{ purpose, command: deletionCommand(found) }];
}

/** @param {Undo[]} undos */
export function undoCard(undos) {
  const note = "The command shows its plan, and acts only with --yes";
  return undos.length > 0 && card({ id: "undo", title: "Undo", note }, undos.map(row));
}
