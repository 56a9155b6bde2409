// The recent deletions, each with the command that takes it back.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, integer, plural } from "../lib/format.js";
import { query } from "../lib/resources.js";
import { badge, card, empty, loaded } from "./card.js";
import { commandLine, deletionCommand } from "./undo.js";

/** @import { DeletionSummary, Responses } from "../lib/messages.js" */

const REFRESH_MS = 15_000;
const ROWS = 30;

/** @param {DeletionSummary} deletion */
function row(deletion) {
  const { id, revision, time_ms, title = "", keys, is_recreated } = deletion;
  const when = time_ms ? clock(numberOf(time_ms)) : `revision ${integer(numberOf(revision))}`;
  const about = html(
    "p",
    {},
    html("b", {}, visible(title)),
    html("span.note", {}, `${when} \u00b7 ${plural(numberOf(keys), "key")}`),
    is_recreated && badge("written again"),
    !id && badge("only partly read", "warning"),
  );
  return html("li.undo", {}, about, commandLine(deletionCommand(deletion)));
}

/** @param {Responses["deletions"]} response */
function list({ deletions = [], omitted, is_incomplete }) {
  if (deletions.length === 0 && !is_incomplete) return empty("No deletions.");
  const rest = is_incomplete
    ? "The newest deletions may be missing"
    : omitted && `${omitted} more, of single keys or older, are left out`;
  return html("ul.scroll", {}, deletions.map(row), rest && html("li.undo.note", {}, `${rest}.`));
}

export function deletionList() {
  const found = query("deletions", { limit: ROWS }, REFRESH_MS);
  const note = found.data && [
    `since revision ${integer(numberOf(found.data.first_revision))}; `,
    html("code", {}, "gravenctl deleted"),
    " also reads the backup",
  ];
  return card({ id: "deletions", title: "Deletions", note }, loaded(found, list));
}
