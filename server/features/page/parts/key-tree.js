// The tree of keys. It loads an open folder in pages, so its speed does not depend on the number of keys.

import { bytesOf, call, numberOf } from "../lib/api.js";
import { fromText, show } from "../lib/bytes.js";
import { html, submitted } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { redraw, resource } from "../lib/resources.js";
import { currentRoute, link, linkWith } from "../lib/route.js";
import { empty, loaded } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { SpaceChild } from "../lib/messages.js" */

const PAGE_ROWS = 100;
const REFRESH_MS = 5000;
/** Folders do not open by themselves below this level. */
const MAX_AUTO_LEVEL = 16;

/** The folders that the visitor has opened or closed. @type {Map<Bytes, boolean>} */
const opened = new Map();
/** The folders of which the visitor has asked for more than one page. @type {Map<Bytes, number>} */
const pageCounts = new Map();
/** @type {string | null | undefined} */
let revealedItem;

// A link to a key opens the folders above it again.
addEventListener("hashchange", () => {
  const { key, prefix = "" } = currentRoute().parameters;
  const isAbove = (/** @type {Bytes} */ folder) => (key ?? prefix).startsWith(folder) && folder !== (key ?? prefix);
  [...opened.keys()].filter(isAbove).forEach((folder) => opened.set(folder, true));
});

/**
 * Each page starts where the previous one ends, so they are loaded together.
 * @param {Bytes} parent @param {number} pageCount @param {AbortSignal} signal
 */
async function loadPages(parent, pageCount, signal) {
  /** @type {SpaceChild[]} */
  const children = [];
  /** @type {string | undefined} */
  let start = "";
  for (let number = 0; number < pageCount && start !== undefined; number++) {
    /** @type {object} */
    const request = { prefix: btoa(parent), order: "KEY", count_only: true, limit: PAGE_ROWS, start };
    const page = await call("space", request, signal);
    children.push(...(page.children ?? []));
    start = page.next;
  }
  return { children, hasMore: start !== undefined };
}

/** @param {Bytes} parent @param {number} level @returns {Child[]} */
function folderRows(parent, level) {
  const style = { "--level": String(level) };
  const pageCount = pageCounts.get(parent) ?? 1;
  const load = (/** @type {AbortSignal} */ signal) => loadPages(parent, pageCount, signal);
  const folder = resource(["folder", parent, pageCount], load, REFRESH_MS, `folder ${parent}`);
  // The top level alone says that the tree is old.
  const status = (!folder.data || (folder.error && level === 1)) && loaded(folder, () => "");
  if (!folder.data) return [html("div.row", { style }, status)];
  const { children, hasMore } = folder.data;
  const rows = children.flatMap((child) => childRows(parent, child, level, children.length === 1));
  const onclick = () => (pageCounts.set(parent, pageCount + 1), redraw());
  const more = { role: "treeitem", "aria-level": level, tabindex: -1, style, onclick };
  return [...(status ? [status] : []), ...rows, ...(hasMore ? [html("button.row.more", more, "Show more")] : [])];
}

/** @param {Bytes} parent @param {SpaceChild} child @param {number} level @param {boolean} isOnlyChild */
function childRows(parent, { name, is_key, sums }, level, isOnlyChild) {
  const path = bytesOf(name);
  const { key, prefix = "", filter } = currentRoute().parameters;
  const isSelected = is_key ? path === key : key === undefined && path === prefix;
  const opensByItself = level < MAX_AUTO_LEVEL && (isOnlyChild || (key ?? prefix).startsWith(path));
  const isOpen = !is_key && (opened.get(path) ?? opensByItself);
  const setOpen = (/** @type {boolean} */ wanted) => (opened.set(path, wanted), redraw());
  const row = html(
    is_key ? "a.row" : "a.row.folder",
    {
      href: link("keys", { [is_key ? "key" : "prefix"]: path, filter }),
      role: "treeitem",
      "aria-level": level,
      "aria-selected": String(isSelected),
      "aria-expanded": !is_key && String(isOpen),
      "data-item": `${is_key ? "key" : "folder"} ${name}`,
      tabindex: -1,
      title: show(path),
      style: { "--level": String(level) },
      onclick: () => is_key || setOpen(!isOpen || !isSelected),
      onkeydown: (event) => {
        if (is_key || event.altKey || event.key !== (isOpen ? "ArrowLeft" : "ArrowRight")) return;
        event.stopPropagation();
        event.preventDefault();
        setOpen(!isOpen);
      },
    },
    html("span.key", {}, show(path.slice(parent.lastIndexOf("/") + 1) || path)),
    !is_key && html("span.note", {}, count(numberOf(sums?.keys))),
  );
  return [row, ...(isOpen ? folderRows(path, level + 1) : [])];
}

/** The keys of a tree view, as in the ARIA Authoring Practices. @param {KeyboardEvent} event */
function moveFocus(event) {
  const items = [.../** @type {HTMLElement} */ (event.currentTarget).querySelectorAll("[role=treeitem]")];
  const at = items.findIndex((item) => item === event.target);
  const level = (/** @type {Element | undefined} */ item) => Number(item?.ariaLevel);
  const selected = items.find((item) => item.ariaSelected === "true");
  /** @type {Record<string, Element | undefined>} */
  const targets = {
    ArrowDown: (at < 0 && selected) || items[at + 1],
    ArrowUp: items[at - 1],
    ArrowRight: level(items[at + 1]) > level(items[at]) ? items[at + 1] : undefined,
    ArrowLeft: items.slice(0, at).findLast((item) => level(item) < level(items[at])),
    Home: items[0],
    End: items.at(-1),
  };
  if (event.altKey || !(event.key in targets)) return;
  event.preventDefault();
  /** @type {HTMLElement | undefined} */ (targets[event.key])?.focus();
}

/** Scrolls to the selected row, once for each selection. */
function revealSelection() {
  const row = document.querySelector("#tree [aria-selected=true]");
  const item = row?.getAttribute("data-item");
  if (item !== revealedItem) row?.scrollIntoView({ block: "nearest" });
  revealedItem = item;
}

export function keyTree() {
  queueMicrotask(revealSelection);
  const { filter = "" } = currentRoute().parameters;
  const onsubmit = submitted((field) => location.assign(linkWith({ filter: fromText(field("filter")) })));
  const label = "Only keys that begin with\u2026";
  const rows = folderRows(filter, 1);
  return html(
    "aside.card",
    {},
    html(
      "form",
      { onsubmit },
      html("input", {
        name: "filter",
        value: show(filter),
        placeholder: label,
        "aria-label": label,
        spellcheck: "false",
      }),
    ),
    html(
      "div",
      { id: "tree", role: "tree", "aria-label": "Keys", tabindex: 0, onkeydown: moveFocus },
      rows.length > 0 ? rows : empty("There are no keys."),
    ),
  );
}
