// The results of a search. Each request has a budget in the member, and the page stops after a few requests.

import { bytesOf, numberOf } from "../lib/api.js";
import { show } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { query, redraw } from "../lib/resources.js";
import { currentRoute, link, linkWith } from "../lib/route.js";
import { breadcrumbs, card, choice, empty, loaded, meter } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Responses, SearchMatch } from "../lib/messages.js" */

const MATCHES_AT_ONCE = 50;
const REQUESTS_AT_ONCE = 20;

/** What the visitor has asked for in this search. */
let asked = { rounds: 1, withSecrets: false };
addEventListener("hashchange", () => (asked = { rounds: 1, withSecrets: false }));

/** Follows the chain of requests as far as it is loaded and asked for. @param {object} request */
function progress(request) {
  /** @type {Responses["search"][]} */
  const pages = [];
  for (let matches = 0; ;) {
    const start = pages.at(-1)?.next;
    const isEnough = matches >= asked.rounds * MATCHES_AT_ONCE || pages.length >= asked.rounds * REQUESTS_AT_ONCE;
    if (pages.length > 0 && (!start || isEnough)) return { pages, pending: undefined };
    const pending = query("search", { ...request, start, limit: MATCHES_AT_ONCE });
    if (!pending.data) return { pages, pending };
    pages.push(pending.data);
    matches += pending.data.matches?.length ?? 0;
  }
}

/** The bytes around a match are often protobuf, whose escapes would hide the words. @param {Bytes} bytes */
function words(bytes) {
  return show(bytes).replace(/(\\x[\da-f]{2})+/g, "\u00b7");
}

/** @param {Bytes} bytes @param {Bytes} text @param {(bytes: Bytes) => string} around */
function marked(bytes, text, around) {
  const lowercase = (/** @type {Bytes} */ of) => of.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  const start = lowercase(bytes).indexOf(lowercase(text));
  if (start < 0) return show(bytes);
  const end = start + text.length;
  return [around(bytes.slice(0, start)), html("mark", {}, show(bytes.slice(start, end))), around(bytes.slice(end))];
}

/** @param {SearchMatch} match @param {Bytes} text */
function result({ key, excerpt }, text) {
  return html(
    "li",
    {},
    html("a", { href: link("keys", { key: bytesOf(key) }) }, marked(bytesOf(key), text, show)),
    excerpt && html("p.note", {}, marked(bytesOf(excerpt), text, words)),
  );
}

/** @param {Bytes} prefix @param {Bytes} text */
export function searchPanel(prefix, text) {
  const scope = currentRoute().parameters.scope === "keys" ? "keys" : "";
  const request = { prefix: btoa(prefix), text: btoa(text), scope: scope ? "KEYS" : "KEYS_AND_VALUES" };
  const { pages, pending } = progress({ ...request, include_secrets: asked.withSecrets });
  const matches = pages.flatMap((page) => page.matches ?? []);
  const sum = (/** @type {"searched_keys" | "skipped_secrets"} */ field) =>
    pages.reduce((total, page) => total + numberOf(page[field]), 0);
  const [searched, secrets] = [sum("searched_keys"), sum("skipped_secrets")];
  const all = searched + numberOf(pages.at(-1)?.remaining_keys);
  const ask = (/** @type {string} */ id, /** @type {string} */ label, /** @type {Partial<typeof asked>} */ change) =>
    html("button", { id, onclick: () => (Object.assign(asked, change), redraw()) }, label);
  const note = html(
    "span.beside",
    {},
    meter(all > 0 ? searched / all : 0),
    `${count(matches.length)} found in ${count(searched)} of ${plural(all, "key")}`,
  );
  const tools = [
    secrets > 0 && ask("reveal", `Also search the values of ${plural(secrets, "secret")}`, { withSecrets: true }),
    choice("scope", scope, [
      ["", "Keys and values"],
      ["keys", "Keys"],
    ]),
  ];
  const everywhere = prefix && html("a.button", { href: linkWith({ prefix: undefined }) }, "Search all keys");
  return [
    html("div.title", {}, breadcrumbs("keys", prefix), everywhere),
    card(
      { id: "results", title: "Search", note, tools },
      html(
        "ul",
        {},
        matches.map((match) => result(match, text)),
      ),
      pending
        ? loaded(pending, () => "")
        : searched < all
          ? html("p.empty", {}, ask("more", "Search further", { rounds: asked.rounds + 1 }))
          : matches.length === 0 && empty("Nothing matches."),
    ),
  ];
}
