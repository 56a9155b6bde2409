// The pieces that all views are made of.

import { folders, show } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { span } from "../lib/format.js";
import { link, linkWith } from "../lib/route.js";
import { askForLogin } from "../views/login.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Child, Children } from "../lib/dom.js" */
/** @import { Resource } from "../lib/resources.js" */

/** The folders of a longer key are plain text. */
const MAX_LINKED_BYTES = 512;

/** @param {{id: string, title: Child, note?: Child, tools?: Child}} head @param {Children} body */
export function card({ id, title, note, tools }, ...body) {
  const head = html("header", {}, html("h2", {}, title), html("p.note", {}, note), html("div.tools", {}, tools));
  return html("section.card", { id }, head, body);
}

/**
 * Shows a resource, or why it is missing. After a failure the last data stays below the error, dimmed and with its age.
 * @template T @param {Resource<T>} resource @param {(data: T) => Child} view @returns {Child}
 */
export function loaded({ data, loadedAt, error }, view) {
  const failure = `Error: ${error?.message}.`;
  if (error?.isDenied) {
    const remedy = error.remedy ?? html("button", { onclick: askForLogin }, "Log in as another user");
    return html("p.empty", { role: "status" }, "Your user has no permission to see this. ", remedy);
  }
  if (data !== undefined) {
    const age = `What follows is ${span((Date.now() - (loadedAt ?? 0)) / 1000)} old.`;
    return [
      error ? html("p.error.stale", { role: "status" }, failure, " ", age) : html("p", { hidden: true }),
      view(data),
    ];
  }
  if (!error) return html("p.empty", { "aria-busy": "true" }, "Loading\u2026");
  return html("p.error", { role: "status" }, failure);
}

/** @param {string} text */
export function empty(text) {
  return html("p.empty", {}, text);
}

/** A heading that begins with `#` is that of numbers. @param {string[]} headings @param {Child[][]} rows */
export function table(headings, rows) {
  const kind = (/** @type {number} */ column) => (headings[column].startsWith("#") ? ".number" : "");
  const head = headings.map((heading, column) => html(`th${kind(column)}`, {}, heading.replace(/^#/, "")));
  const cell = (/** @type {Child} */ content, /** @type {number} */ column) => html(`td${kind(column)}`, {}, content);
  const body = rows.map((cells) => html("tr", {}, cells.map(cell)));
  return html("div.scroll", {}, html("table", {}, html("thead", {}, html("tr", {}, head)), html("tbody", {}, body)));
}

/** @param {Child} text @param {"plain" | "accent" | "good" | "warning" | "critical"} [tone] */
export function badge(text, tone = "plain") {
  return html(`span.badge.${tone}`, {}, text);
}

/** @param {number} share @param {string} [tone] */
export function meter(share, tone = "accent") {
  return html("span.meter", {}, html(`span.${tone}`, { style: { width: `${100 * Math.min(1, share)}%` } }));
}

/**
 * Links that set one parameter, and `others` with it.
 * @param {string} name @param {string} current @param {[string, string][]} options
 */
export function choice(name, current, options, others = {}) {
  const option = (/** @type {[string, string]} */ [value, label]) =>
    html("a", { href: linkWith({ ...others, [name]: value }), "aria-current": value === current && "true" }, label);
  return html("nav.choice", { "aria-label": name }, options.map(option));
}

/** A key or prefix that is cut if it is too long. @param {Bytes} bytes @param {string} [href] */
export function keyName(bytes, href, hiddenBytes = 0) {
  const text = show(bytes.slice(hiddenBytes)) || show(bytes) || "all keys";
  return html(href ? "a.key" : "span.key", { href, title: show(bytes) }, text);
}

/** A key or prefix whose folders are links. @param {string} view @param {Bytes} path */
export function breadcrumbs(view, path) {
  const parents = folders(path.slice(0, MAX_LINKED_BYTES)).filter((folder) => folder !== path);
  const step = (/** @type {Bytes} */ prefix, /** @type {number} */ at) => show(prefix.slice(parents[at - 1]?.length));
  return html(
    "h1.path",
    {},
    path ? html("a.all", { href: link(view) }, "All keys") : "All keys",
    parents.map((prefix, at) => html("a", { href: link(view, { prefix }) }, step(prefix, at))),
    path && html("span", {}, step(path, parents.length)),
  );
}

/** @param {[string, Child][]} pairs */
export function facts(pairs) {
  const rows = pairs.map(([term, value]) => !!value && html("div", {}, html("dt", {}, term), html("dd", {}, value)));
  return html("dl.facts", {}, rows);
}
