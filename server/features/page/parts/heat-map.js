// The traffic of the busiest prefixes over time.

import { bytesOf, numberOf } from "../lib/api.js";
import { folders, show } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, rate, size } from "../lib/format.js";
import { query } from "../lib/resources.js";
import { currentRoute, link } from "../lib/route.js";
import { card, choice, empty, keyName, loaded } from "./card.js";
import { clientName } from "./clients.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Responses, TrafficRow, TrafficSums } from "../lib/messages.js" */
/** @typedef {{fields: (keyof TrafficSums)[], format: (value: number) => string}} Measure */

const REFRESH_MS = 2000;
const ROWS = 12;
const COLUMNS = 60;
/** The number of colors. They follow the square root of the rate, so that quiet rows stay visible. */
const LEVELS = 9;
/** @type {Map<string, Measure>} */
const MEASURES = new Map([
  ["", { fields: ["reads", "writes"], format: rate }],
  ["writes", { fields: ["writes"], format: rate }],
  ["reads", { fields: ["reads"], format: rate }],
  ["bytes", { fields: ["read_bytes", "write_bytes"], format: size }],
]);

/** @param {Bytes} prefix @param {number} seconds */
function trafficOf(prefix, seconds) {
  return query("traffic", { prefix: btoa(prefix), seconds, limit: ROWS, with_steps: true }, REFRESH_MS);
}

/**
 * A row's rate per second in each step. The last step is still in progress, so it is left out while it is short.
 * @param {Responses["traffic"]} traffic @param {TrafficRow | undefined} row @param {(keyof TrafficSums)[]} fields
 */
function ratesOf(traffic, row, fields) {
  const [start, step, duration] = [traffic.start_ms, traffic.step_ms, traffic.duration_ms].map(numberOf);
  return (row?.steps ?? []).flatMap((sums, at) => {
    const length = Math.min(step, duration - at * step);
    const value = (1000 * fields.reduce((sum, field) => sum + numberOf(sums[field]), 0)) / length;
    return length >= 2000 ? [{ time: start + at * step, value }] : [];
  });
}

/**
 * @param {Responses["traffic"]} traffic @param {Measure} measure
 * @param {string} period @param {boolean} withClients
 */
function grid(traffic, { fields, format }, period, withClients) {
  const rows = (traffic.rows ?? [])
    .map((row) => {
      const rates = ratesOf(traffic, row, fields).slice(-COLUMNS);
      return { row, rates, prefix: bytesOf(row.prefix), sum: rates.reduce((sum, { value }) => sum + value, 0) };
    })
    .filter(({ sum }) => sum > 0);
  if (rows.length === 0) return empty("This member has served no such requests lately.");
  // By name, so that a row keeps its place.
  rows.sort((one, other) => (one.prefix < other.prefix ? -1 : 1));
  const named = rows.map(({ prefix }) => prefix).filter(Boolean);
  const isCommon = (/** @type {Bytes} */ folder) => named.every((name) => name !== folder && name.startsWith(folder));
  const common =
    folders(named[0] ?? "")
      .findLast(isCommon)
      ?.replace(/^\/$/, "") ?? "";
  const peak = Math.max(...rows.flatMap(({ rates }) => rates.map(({ value }) => value)));
  const level = (/** @type {number} */ value) => Math.ceil(LEVELS * Math.sqrt(value / peak));
  const lines = rows.map(({ row, rates, prefix, sum }) => {
    const cells = rates.map(({ time, value }) =>
      html(`i.heat-${level(value)}`, { title: `${clock(time)}: ${format(value)}/s` }),
    );
    const unknown = Array.from({ length: COLUMNS - cells.length }, () => html("i.heat-0"));
    return html(
      "div.heat-row",
      {},
      prefix ? keyName(prefix, link("keys", { prefix }), common.length) : html("span.note", {}, "other keys"),
      html("div.cells", {}, unknown, cells),
      html("span.number", {}, `${format(sum / rates.length)}/s`),
      withClients && html("span.key.note", {}, row.top_client && clientName(row.top_client)),
    );
  });
  const colors = Array.from({ length: LEVELS }, (_, at) => html(`i.heat-${at + 1}`));
  const scale = html("span.scale", {}, "low", html("span", {}, colors), `${format(peak)}/s`);
  const axis = html(
    "div.heat-row.axis",
    {},
    html("span.key", {}, common && `below ${show(common)}`),
    html("div", {}, html("span", {}, `${period} ago`), scale, html("span", {}, "now")),
    html("span.number", {}, "average"),
    withClients && html("span", {}, "busiest client"),
  );
  return html(withClients ? "div.heat-map.with-clients" : "div.heat-map", {}, lines, axis);
}

/** @param {Bytes} prefix @param {"brief" | "full"} extent */
export function heatMap(prefix, extent) {
  const { measure = "", period = "" } = currentRoute().parameters;
  const isFull = extent === "full";
  const isHour = isFull && period === "hour";
  const tools = [
    choice("measure", measure, [
      ["", "Requests"],
      ["writes", "Writes"],
      ["reads", "Reads"],
      ["bytes", "Bytes"],
    ]),
    isFull &&
      choice("period", period, [
        ["", "2 min"],
        ["hour", "1 hour"],
      ]),
  ];
  const chosen = MEASURES.get(measure) ?? [...MEASURES.values()][0];
  return card(
    { id: "heat-map", title: "Traffic", note: "on this member", tools },
    loaded(trafficOf(prefix, isHour ? 3600 : 120), (traffic) =>
      grid(traffic, chosen, isHour ? "1 h" : "2 min", isFull),
    ),
  );
}
