// What fills the database: a treemap of prefixes, and the same as a table.

import { bytesOf, call, numberOf } from "../lib/api.js";
import { show } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { count, percent, plural, size } from "../lib/format.js";
import { resource } from "../lib/resources.js";
import { link } from "../lib/route.js";
import { squarify } from "../lib/squarify.js";
import { card, empty, keyName, loaded, meter, table } from "./card.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Responses, SpaceSums } from "../lib/messages.js" */
/** @import { Box } from "../lib/squarify.js" */
/**
 * @typedef {object} Area
 * @property {Bytes} prefix
 * @property {string} [rest] The area is only this part of the prefix.
 * @property {number} keys
 * @property {number} history
 * @property {number} bytes Live and history.
 * @property {Area[]} parts
 */

const REFRESH_MS = 10_000;
/** A prefix with this share of the bytes is replaced by its children in the map, as `/registry/` usually is. */
const DOMINANT_SHARE = 0.8;
const MAX_DESCENTS = 4;
const COLORS = 8;
const TABLE_ROWS = 9;
/** The map's usual size, for the proportions of its areas. */
const MAP = { x: 0, y: 0, width: 660, height: 330 };

/** @param {Bytes} prefix @param {SpaceSums | undefined} sums @param {string} [rest] @returns {Area} */
function area(prefix, sums, rest) {
  const history = numberOf(sums?.history_bytes);
  return { prefix, rest, keys: numberOf(sums?.keys), history, bytes: history + numberOf(sums?.live_bytes), parts: [] };
}

/** @param {Bytes} prefix @param {Responses["space"]} space */
function areasOf(prefix, { children = [], direct, others }) {
  const areas = children.map(({ name, sums }) => area(bytesOf(name), sums));
  return [...areas, area(prefix, direct, "single keys"), area(prefix, others, "other prefixes")];
}

/** @param {Bytes} prefix @param {AbortSignal} signal */
async function load(prefix, signal) {
  const space = (/** @type {Bytes} */ of, depth = 1, limit = 40) =>
    call("space", { prefix: btoa(of), depth, limit }, signal);
  const top = await space(prefix);
  const total = area(prefix, top.total);
  let [areas, base] = [areasOf(prefix, top), prefix];
  /** @type {Area[]} */
  const replaced = [];
  for (let descents = 0; descents < MAX_DESCENTS; descents++) {
    const dominant = areas.find(({ bytes, rest }) => !rest && bytes > DOMINANT_SHARE * total.bytes);
    const inside = dominant && (await space(dominant.prefix));
    if (!dominant || !inside?.children) break;
    areas = [...areas.filter((other) => other !== dominant), ...areasOf(dominant.prefix, inside)];
    replaced.push(dominant);
    base = dominant.prefix;
  }
  const { children = [] } = await space(base, 2, 300);
  const deeper = children.map(({ name, sums }) => area(bytesOf(name), sums));
  for (const outer of areas.filter(({ rest }) => !rest)) {
    outer.parts = deeper.filter((inner) => inner.prefix !== outer.prefix && inner.prefix.startsWith(outer.prefix));
  }
  areas = areas.filter(({ bytes }) => bytes > 0).sort((one, other) => other.bytes - one.bytes);
  return { total, base, replaced, areas };
}

/** @param {Bytes} prefix */
function spaceOf(prefix) {
  return resource(["space map", prefix], (signal) => load(prefix, signal), REFRESH_MS);
}

/** @param {Area} of @param {Bytes} base */
function label({ prefix, rest }, base) {
  return rest ?? show(prefix.slice(prefix.startsWith(base) ? base.length : 0));
}

/** @param {Box} box @param {Box} within */
function position({ x, y, width, height }, within) {
  const of = (/** @type {number} */ length, /** @type {number} */ whole) => `${((100 * length) / whole).toFixed(3)}%`;
  const [across, down] = [within.width, within.height];
  return { left: of(x, across), top: of(y, down), width: of(width, across), height: of(height, down) };
}

/** @param {Area} of */
function linkTo({ prefix, rest, keys, bytes, history }) {
  const figures = `${size(bytes)}, ${percent(history / bytes)} of it history, ${plural(keys, "key")}`;
  return { href: link(rest ? "keys" : "usage", { prefix }), title: `${show(prefix)} ${rest ?? ""}\n${figures}` };
}

/** @param {Area} outer @param {Box} box @param {number} rank @param {Bytes} base */
function group(outer, box, rank, base) {
  const remainder = (/** @type {"keys" | "history" | "bytes"} */ field) =>
    Math.max(
      0,
      outer.parts.reduce((left, part) => left - part[field], outer[field]),
    );
  const rest = { ...outer, keys: remainder("keys"), history: remainder("history"), bytes: remainder("bytes") };
  const parts = [...outer.parts, rest].filter(({ bytes }) => bytes > 0).sort((one, other) => other.bytes - one.bytes);
  const inside = { ...box, x: 0, y: 0 };
  const tiles = squarify(
    parts.map(({ bytes }) => bytes),
    inside,
  ).map((tile, at) => {
    const part = parts[at];
    const style = { ...position(tile, inside), "--history": `${((100 * part.history) / part.bytes).toFixed(1)}%` };
    const name = part !== rest && html("span", {}, label(part, outer.prefix).replace(/\/$/, ""));
    return html("a.tile", { ...linkTo(part), style, tabindex: -1 }, name);
  });
  return html(
    `div.group.color-${outer.rest ? "none" : rank % COLORS}`,
    { style: position(box, MAP) },
    html("a.label", linkTo(outer), html("b", {}, label(outer, base)), html("span", {}, size(outer.bytes))),
    html("div.tiles", {}, tiles),
  );
}

/** @param {Bytes} prefix */
export function spaceMap(prefix) {
  const space = spaceOf(prefix);
  const note = space.data && [
    `${size(space.data.total.bytes)} in ${plural(space.data.total.keys, "key")}`,
    space.data.base !== prefix && `, mostly below ${show(space.data.base)}`,
  ];
  const tools = [html("span.legend.live", {}, "live"), html("span.legend.history", {}, "history")];
  return card(
    { id: "space-map", title: "Space", note, tools },
    loaded(space, ({ areas, base }) => {
      if (areas.length === 0) return empty("There are no keys.");
      const boxes = squarify(
        areas.map(({ bytes }) => bytes),
        MAP,
      );
      return html(
        "div.treemap",
        {},
        areas.map((outer, rank) => group(outer, boxes[rank], rank, base)),
      );
    }),
  );
}

/** @param {Bytes} prefix */
export function spaceTable(prefix) {
  const head = { id: "space-table", title: "Largest prefixes", note: "A compaction discards the history" };
  return card(
    head,
    loaded(spaceOf(prefix), ({ replaced, areas, total }) => {
      const rows = [...replaced, ...areas.slice(0, TABLE_ROWS)].map((row) => [
        [keyName(row.prefix, linkTo(row).href), row.rest && html("span.note", {}, ` ${row.rest}`)],
        meter(
          row.bytes / total.bytes,
          `color-${row.rest || replaced.includes(row) ? "none" : areas.indexOf(row) % COLORS}`,
        ),
        count(row.keys),
        size(row.bytes - row.history),
        size(row.history),
      ]);
      return table(["Prefix", "Share", "#Keys", "#Live", "#History"], rows);
    }),
  );
}
