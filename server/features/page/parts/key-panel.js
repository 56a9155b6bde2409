// One key: its value at a revision, and its history.

import { bytesOf, call, numberOf, timesOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, id, integer, size } from "../lib/format.js";
import { decoded, isTerminating } from "../lib/kubernetes.js";
import { redraw, resource } from "../lib/resources.js";
import { currentRoute, linkWith, revisionIn } from "../lib/route.js";
import { undoCommand } from "../lib/shell.js";
import { formsOf } from "../lib/value-lines.js";
import { badge, breadcrumbs, card, choice, empty, facts, loaded, table } from "./card.js";
import { objectUndos, undoCard } from "./undo.js";
import { valueLines } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { KeyVersion } from "../lib/messages.js" */
/** @typedef {Awaited<ReturnType<typeof loadVersion>>} Version */

const REFRESH_MS = 1000;
const HISTORY_ROWS = 12;
const FORM_NAMES = { yaml: "YAML", "full-yaml": "Full YAML", json: "JSON", text: "Text", hex: "Hex" };

/** The secret that the visitor has asked to see. It is hidden again on any other screen. @type {Bytes | undefined} */
let revealed;
addEventListener("hashchange", () => {
  if (currentRoute().parameters.key !== revealed) revealed = undefined;
});

/**
 * The key's state at a revision, and the one before. The value of a hidden secret is not even requested.
 * @param {Bytes} key @param {number} revision @param {boolean} isRevealed @param {AbortSignal} signal
 */
async function loadVersion(key, revision, isRevealed, signal) {
  const request = { key: btoa(key), before_revision: revision && revision + 1, limit: 2 };
  const { versions = [], compact_revision, is_secret = false } = await call("history", request, signal);
  const compacted = numberOf(compact_revision);
  const valueOf = async (/** @type {KeyVersion | undefined} */ version) => {
    if (!version || version.is_deletion || (is_secret && !isRevealed)) return decoded("");
    const range = { key: btoa(key), revision: Math.max(numberOf(version.revision), compacted), serializable: true };
    return decoded(bytesOf((await call("range", range, signal)).kvs?.[0].value), signal);
  };
  const [value, previous] = await Promise.all([valueOf(versions[0]), valueOf(versions[1])]);
  const hasPrevious = versions.length > 1 || versions[0]?.version === "1";
  const shown = value.bytes ? value : previous;
  const described = { forms: formsOf(shown), shown };
  return { version: versions.at(0), value, previous, hasPrevious, compacted, isSecret: is_secret, ...described };
}

/** @param {Bytes} key @param {number} before @param {AbortSignal} signal */
async function loadHistory(key, before, signal) {
  const request = { key: btoa(key), before_revision: before, limit: HISTORY_ROWS };
  const { versions = [], more, compact_revision } = await call("history", request, signal);
  const times = await timesOf(versions.map(({ revision }) => revision));
  return { versions, times, more, compacted: numberOf(compact_revision) };
}

/** @param {Bytes} key @param {import("../lib/resources.js").Resource<Version>} found */
function valueCard(key, found) {
  const { as, show = "" } = currentRoute().parameters;
  const { forms = [], isSecret, version } = found.data ?? {};
  const form = forms.find((known) => known === as) ?? forms[0];
  const isHidden = isSecret && revealed !== key;
  const onclick = () => ((revealed = isHidden ? key : undefined), redraw());
  const tools = version &&
    !isHidden && [
      isSecret && html("button", { onclick }, "Hide"),
      !version.is_deletion &&
        choice("show", show, [
          ["", "Value"],
          ["differences", "Differences"],
        ]),
      choice(
        "as",
        form,
        Object.entries(FORM_NAMES).filter(([name]) => forms.some((known) => known === name)),
      ),
    ];
  const note =
    version && `${version.is_deletion ? "deleted in" : "of"} revision ${integer(numberOf(version.revision))}`;
  return card(
    { id: "value", title: "Value", note, tools },
    loaded(found, ({ value, previous, hasPrevious }) => {
      if (!version) return empty("The key does not exist, or the revision is compacted.");
      if (isHidden)
        return html("p.empty", {}, "This is a secret. ", html("button", { id: "reveal", onclick }, "Show it"));
      if (show !== "differences" && !version.is_deletion) return valueLines(value, form);
      return hasPrevious ? valueLines(value, form, previous) : empty("The version before this one is compacted.");
    }),
  );
}

/** @param {Awaited<ReturnType<typeof loadHistory>>} history @param {KeyVersion | undefined} selected */
function historyTable({ versions, times, compacted }, selected) {
  return table(
    ["Revision", "Time", "#Size"],
    versions.map(({ revision, is_deletion, value_bytes }, at) => {
      const isCurrent = revision === selected?.revision;
      const select = {
        href: linkWith({ revision: Math.max(numberOf(revision), compacted) }),
        "aria-current": isCurrent && "true",
        "data-item": revision,
      };
      return [
        html("a.revision", select, integer(numberOf(revision))),
        times[at] ? clock(times[at]) : "\u2013",
        is_deletion ? badge("deleted", "critical") : size(numberOf(value_bytes)),
      ];
    }),
  );
}

/** @param {Bytes} key @param {Version} found @param {boolean} isNewest */
function undos(key, { version, value, compacted }, isNewest) {
  const revision = numberOf(version?.revision);
  const ofObject = (version?.is_deletion || isTerminating(value)) && objectUndos(key, revision);
  if (ofObject) return ofObject;
  if (version && !isNewest && !version.is_deletion) {
    return [{ purpose: "Bring this version back", command: undoCommand(key, "key", Math.max(revision, compacted)) }];
  }
  const purpose = `Take back revision ${integer(revision)}${isNewest ? "" : " and later changes"}`;
  return revision > compacted ? [{ purpose, command: undoCommand(key, "key", revision - 1) }] : [];
}

/** @param {Version | undefined} found */
function versionFacts(found) {
  const { shown, version } = found ?? {};
  const text = (/** @type {string | undefined} */ field) => field && visible(field);
  return facts([
    ["Kind", shown?.kind && [text(shown.kind), " ", html("span.note", {}, text(shown.api_version))]],
    ["Namespace", text(shown?.namespace)],
    ["Name", text(shown?.name)],
    ["Not decoded", text(shown?.error)],
    ["Version", version?.version ? integer(numberOf(version.version)) : "\u2013"],
    ["Size", version?.version && size(numberOf(version.value_bytes))],
    ["Lease", version?.lease && id(version.lease)],
  ]);
}

/** @param {Bytes} key */
export function keyPanel(key) {
  const { parameters } = currentRoute();
  const [revision, before, isRevealed] = [
    revisionIn(parameters.revision),
    revisionIn(parameters.before),
    revealed === key,
  ];
  const history = resource(["history", key, before], (signal) => loadHistory(key, before, signal), REFRESH_MS);
  // Without a revision in the link, the value follows the newest one.
  const newest = before ? undefined : history.data?.versions[0]?.revision;
  const load = async (/** @type {AbortSignal} */ signal, /** @type {Version | undefined} */ previous) =>
    previous && history.data?.versions[0]?.revision === previous.version?.revision
      ? previous
      : loadVersion(key, revision, isRevealed, signal);
  const found = resource(["version", key, revision, before, isRevealed], load, revision ? undefined : REFRESH_MS);
  const last = history.data?.more && history.data.versions.at(-1)?.revision;
  const tools = [
    revision + before > 0 &&
      html("a.button", { href: linkWith({ revision: undefined, before: undefined }) }, "Go live"),
    last && html("a.button", { href: linkWith({ before: last }) }, "Earlier"),
  ];
  return [
    html("div.title", {}, breadcrumbs("keys", key)),
    versionFacts(found.data),
    html(
      "div.columns.with-history",
      {},
      valueCard(key, found),
      card(
        { id: "history", title: "History", tools },
        loaded(history, (data) => historyTable(data, found.data?.version)),
      ),
    ),
    undoCard(found.data ? undos(key, found.data, !revision || found.data.version?.revision === newest) : []),
  ];
}
