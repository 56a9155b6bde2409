// The findings of `gravenctl doctor`: a line with the cause and its time, one with the remedy, and the folded evidence.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, clockRange } from "../lib/format.js";
import { zoomLink } from "../lib/period.js";
import { membersTime } from "../lib/record.js";
import { redraw } from "../lib/resources.js";
import { badge } from "./card.js";

/** @import { Finding } from "../lib/messages.js" */

/** Before and after a finding, the charts show a quarter of its length, in multiples of this. */
const MARGIN_MS = 30_000;

/** The finding whose evidence is shown. Its text and its place in the list may change meanwhile. */
let unfolded = "";

/** @param {Finding} finding */
export function toneOf({ severity }) {
  return severity === "CRITICAL" ? "critical" : severity === "WARNING" ? "warning" : "plain";
}

/** The code in words, such as "No quorum". @param {Finding} finding */
export function titleOf({ code = "" }) {
  return visible(code.replaceAll("-", " ").replace(/^(cpu|io|.)/, (start) => start.toUpperCase()));
}

/** A finding has commands between backticks. One in a quoted name is only a character. @param {string} [text] */
function withCode(text = "") {
  return visible(text)
    .split(/("(?:[^"\\]|\\.)*"|`[^`]+`)/)
    .map((part, at) => (at % 2 === 1 && part.startsWith("`") ? html("code", {}, part.slice(1, -1)) : part));
}

/** @param {Finding} finding @param {string} item */
function row(finding, item) {
  const { code, cause, remedy, evidence = [] } = finding;
  const [since, until] = [finding.since_ms, finding.until_ms].map(numberOf);
  const margin = MARGIN_MS * Math.max(1, Math.round(((until || membersTime()) - since) / 4 / MARGIN_MS));
  const href = since > 0 && zoomLink({ from: since - margin, to: until ? until + margin : undefined });
  const time = href && html("time", {}, until ? clockRange(since, until) : `since ${clock(since)}`);
  const onclick = (/** @type {MouseEvent} */ { target, ctrlKey, metaKey }) => {
    const isOtherUse = ctrlKey || metaKey || /** @type {Element} */ (target).closest("button, code, .finding ul");
    if (!href || isOtherUse || getSelection()?.toString()) return;
    location.assign(href);
    document.querySelector(".chart")?.scrollIntoView({ block: "nearest" });
  };
  const zoom = { href, title: href && "Zoom the charts to this time" };
  const toggle = () => {
    unfolded = unfolded === item ? "" : item;
    redraw();
  };
  const button = { onclick: toggle, "aria-expanded": String(unfolded === item), "data-item": item };
  const facts = evidence.map((text) => html("li", {}, withCode(text)));
  return html(
    `li.card.finding.${toneOf(finding)}`,
    { onclick },
    badge(code, toneOf(finding)),
    html("a.cause", zoom, html("b", {}, withCode(cause)), " ", time),
    html("p.note", {}, withCode(remedy)),
    facts.length > 0 && [html("button", button, "Evidence"), html("ul", { hidden: unfolded !== item }, facts)],
  );
}

/** @param {Finding[]} findings */
export function findingList(findings) {
  const byCode = Map.groupBy(findings, ({ code }) => code);
  const rows = findings.map((finding) => row(finding, `${finding.code} ${byCode.get(finding.code)?.indexOf(finding)}`));
  return html("ul", { id: "findings", hidden: findings.length === 0 }, rows);
}
