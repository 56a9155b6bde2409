// A value, or the differences between two values, as numbered lines.

import { diff } from "../lib/diff.js";
import { html } from "../lib/dom.js";
import { integer } from "../lib/format.js";
import { redraw } from "../lib/resources.js";
import { JSON_TOKEN, linesOf } from "../lib/value-lines.js";
import { empty } from "./card.js";

/** @import { DiffLine } from "../lib/diff.js" */
/** @import { Value } from "../lib/kubernetes.js" */
/** @import { Form } from "../lib/value-lines.js" */

const LINES_AT_ONCE = 1000;

/** The page is drawn again every second, and a value can have a hundred thousand lines. */
let cached = {
  value: /** @type {Value | undefined} */ (undefined),
  previous: /** @type {Value | undefined} */ (undefined),
  form: "",
  limit: LINES_AT_ONCE,
  lines: /** @type {DiffLine[]} */ ([]),
};

/** @param {string} line */
function highlightedYaml(line) {
  if (line.startsWith("  # managedFields: ")) return html("span.gap", {}, line);
  const [, indent, name, rest] = /^([ -]*)([^ -]\S*)(:(?: .*)?)$/.exec(line) ?? [];
  return name ? [indent, html("span.name", {}, name), rest] : line;
}

/** @param {string} line */
function highlightedJson(line) {
  const pieces = line.split(new RegExp(`(${JSON_TOKEN.source})`));
  return pieces.map((piece, at) => {
    if (at % 2 === 0 || /^[{}[\],:]$/.test(piece)) return piece;
    const kind = !piece.startsWith('"') ? "literal" : pieces[at + 2] === ":" ? "name" : "string";
    return html(`span.${kind}`, {}, piece);
  });
}

/** With `previous`, only what differs from it. @param {Value} value @param {Form} form @param {Value} [previous] */
export function valueLines(value, form, previous) {
  if (cached.value !== value || cached.form !== form || cached.previous !== previous) {
    const after = linesOf(value, form);
    /** @type {DiffLine[]} */
    const lines =
      previous === undefined ? after.map((text) => ({ kind: "same", text })) : diff(linesOf(previous, form), after);
    cached = { value, previous, form, lines, limit: LINES_AT_ONCE };
  }
  const { lines, limit } = cached;
  if (previous?.bytes === value.bytes) return empty("The value did not change.");
  if (form === "yaml" && previous?.yaml === value.yaml && previous?.full_yaml !== value.full_yaml) {
    return empty("Only managedFields changed.");
  }
  if (lines.length === 0) return empty("The value is empty.");
  const tags = { same: "div", gap: "div.gap", added: "ins", removed: "del" };
  const highlighted = form === "json" ? highlightedJson : form.endsWith("yaml") && highlightedYaml;
  const shown = lines
    .slice(0, limit)
    .map(({ kind, text }) => html(tags[kind], {}, highlighted && kind === "same" ? highlighted(text) : text));
  const onclick = () => ((cached.limit *= 4), redraw());
  const more = lines.length > limit && html("button", { onclick }, `Show more of ${integer(lines.length)} lines`);
  return html(previous === undefined ? "div.lines.numbered" : "div.lines", { id: "lines", tabindex: 0 }, shown, more);
}
