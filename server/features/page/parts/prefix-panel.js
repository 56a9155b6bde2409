// A prefix: its size, and its changes as they happen.

import { bytesOf, call, numberOf, timesOf } from "../lib/api.js";
import { html } from "../lib/dom.js";
import { clock, integer, plural, size } from "../lib/format.js";
import { query, resource } from "../lib/resources.js";
import { currentRoute, link, linkWith, revisionIn } from "../lib/route.js";
import { undoCommand } from "../lib/shell.js";
import { badge, breadcrumbs, card, empty, facts, keyName, loaded, table } from "./card.js";
import { objectUndos, undoCard } from "./undo.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { RevisionChange } from "../lib/messages.js" */
/** @typedef {RevisionChange & {time: number}} Change */
/** @typedef {{changes: Change[], newest: number, earlier: number, compacted: number}} Changes */

const ROWS = 10;
const CHANGES_REFRESH_MS = 1000;
const SIZE_REFRESH_MS = 10_000;

/**
 * After the first time, it asks only for the new revisions.
 * @param {Bytes} prefix @param {number} before @param {AbortSignal} signal @param {Changes | undefined} previous
 * @returns {Promise<Changes>}
 */
async function load(prefix, before, signal, previous) {
  const request = { prefix: btoa(prefix), before_revision: before, after_revision: previous?.newest, limit: ROWS };
  const { changes = [], header, next, compact_revision } = await call("changes", request, signal);
  const times = await timesOf(changes.map(({ revision }) => revision));
  const kept = next ? undefined : previous;
  const all = [...changes.map((change, at) => ({ ...change, time: times[at] })), ...(kept?.changes ?? [])];
  return {
    changes: all.slice(0, ROWS),
    newest: numberOf(header?.revision),
    earlier: all.length > ROWS ? numberOf(all[ROWS - 1].revision) : (kept?.earlier ?? numberOf(next)),
    compacted: numberOf(compact_revision),
  };
}

/** @param {Changes} found */
function selectedIn({ changes }) {
  const wanted = revisionIn(currentRoute().parameters.revision);
  return changes.find(({ revision }) => numberOf(revision) === wanted) ?? changes.at(0);
}

/** @param {Change} change */
function effect({ is_key, puts, deletions }) {
  const label = (/** @type {number} */ number, /** @type {string} */ noun) => (is_key ? noun : plural(number, noun));
  return html(
    "span.beside",
    {},
    puts && badge(label(numberOf(puts), "put")),
    deletions && badge(label(numberOf(deletions), "deletion"), "critical"),
  );
}

/** @param {Bytes} prefix @param {number} before @param {Changes} found */
function changeTable(prefix, before, found) {
  if (found.changes.length === 0) {
    const since = found.earlier || found.compacted;
    return empty(since > 0 ? `No changes back to revision ${integer(since)}.` : "No changes.");
  }
  const { filter } = currentRoute().parameters;
  return table(
    ["Revision", "Time", "Change", "Keys"],
    found.changes.map((change) => {
      const [path, revision] = [bytesOf(change.prefix), numberOf(change.revision)];
      const select = { href: linkWith({ revision, before: before || found.newest + 1 }), "data-item": revision };
      const target = change.is_key
        ? { key: path, revision, show: "differences" }
        : { prefix: path, before: revision + 1 };
      return [
        html("a.revision", { ...select, "aria-current": change === selectedIn(found) && "true" }, integer(revision)),
        change.time ? clock(change.time) : "\u2013",
        effect(change),
        keyName(path, link("keys", { ...target, filter }), prefix.lastIndexOf("/") + 1),
      ];
    }),
  );
}

/** @param {Bytes} prefix @param {Changes} found */
function undos(prefix, found) {
  const change = selectedIn(found);
  if (!change) return [];
  const [changed, revision] = [bytesOf(change.prefix), numberOf(change.revision) - 1];
  // A live list selects another change every second, and each search for a deletion reads the history.
  const paused = revisionIn(currentRoute().parameters.before) ? revision + 1 : undefined;
  const ofObject = change.is_key && change.deletions && objectUndos(changed, paused);
  if (ofObject) return ofObject;
  const name = `revision ${integer(revision + 1)}`;
  const own = {
    purpose: `Take back ${name}, and later changes of ${change.is_key ? "its key" : "all keys with this prefix"}`,
    command: undoCommand(changed, change.is_key ? "key" : "prefix", revision),
  };
  const whole = {
    purpose: `Take the whole prefix back to before ${name}`,
    command: undoCommand(prefix, "prefix", revision),
  };
  return prefix === "" || prefix === changed ? [own] : [own, whole];
}

/** @param {Bytes} prefix */
export function prefixPanel(prefix) {
  const before = revisionIn(currentRoute().parameters.before);
  const total = query("space", { prefix: btoa(prefix), limit: 1 }, SIZE_REFRESH_MS).data?.total;
  const changes = resource(
    ["changes", prefix, before],
    (signal, /** @type {Changes | undefined} */ previous) => load(prefix, before, signal, previous),
    before ? undefined : CHANGES_REFRESH_MS,
  );
  const found = changes.data;
  const jump = (/** @type {string} */ label, /** @type {number | undefined} */ to) =>
    html("a.button", { href: linkWith({ before: to, revision: undefined }) }, label);
  const tools = [
    before ? jump("Go live", undefined) : found && jump("Pause", found.newest + 1),
    found?.earlier ? jump("Earlier", found.earlier) : undefined,
  ];
  const note = before ? `before revision ${integer(before)}` : badge("live", "good");
  return [
    html(
      "div.title",
      {},
      breadcrumbs("keys", prefix),
      html("a.button", { href: link("usage", { prefix }) }, "Show usage"),
    ),
    facts([
      ["Keys", total ? integer(numberOf(total.keys)) : "\u2013"],
      ["Live", total ? size(numberOf(total.live_bytes)) : "\u2013"],
      ["History", total ? size(numberOf(total.history_bytes)) : "\u2013"],
    ]),
    card(
      { id: "changes", title: "Changes", note, tools },
      loaded(changes, (data) => changeTable(prefix, before, data)),
    ),
    undoCard(found ? undos(prefix, found) : []),
  ];
}
