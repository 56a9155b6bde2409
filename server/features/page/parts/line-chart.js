// One figure over time, with a line for each member. The labels are HTML, so that they keep their size at any width.

import { html, svg } from "../lib/dom.js";
import { clockRange } from "../lib/format.js";
import { cursor, cursorHandlers } from "./chart-cursor.js";

/** @import { Interval, Point } from "../lib/record.js" */
/** @typedef {{name: string, color: number, points: Point[]}} Line */
/** @typedef {{time: number, kind: "start" | "election" | "no-leader", text: string}} Mark */
/** @typedef {Interval & {color: number}} Downtime */
/** The cursor stops at `times`. @typedef {Interval & {times: number[], marks: Mark[], down: Downtime[]}} TimeAxis */
/** @typedef {{note: string, format: (value: number) => string, least: number, isSum?: boolean}} Reading */
/** @typedef {Reading & {id: string, title: string}} Labels */

const DAY_MS = 86_400_000;
const TICK_SECONDS = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];
const MAX_TOOLTIP_ROWS = 9;
const KEYS_HELP = "Arrow keys show values. With Shift they select a range, and Enter zooms to it.";

/** The next number whose half is round too. @param {number} value */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((digit) => digit * unit >= value) ?? 10);
}

/** Round local times. Midnight is labeled with its day. @param {TimeAxis} axis */
function timeTicks({ from, to }) {
  // Labels with seconds are wider, so fewer fit.
  const tickMs = 1000 * (TICK_SECONDS.find((tick) => (to - from) / 1000 <= tick * (tick < 60 ? 4 : 5)) ?? 86_400);
  const offset = -60_000 * new Date(to).getTimezoneOffset();
  // A label at the very end would leave the card.
  const end = to + offset - (to - from) / 25;
  const ticks = [];
  for (let local = Math.ceil((from + offset) / tickMs) * tickMs; local <= end; local += tickMs) {
    const time = new Date(local - offset);
    const label =
      local % DAY_MS === 0
        ? time.toLocaleDateString("en-US", { month: "short", day: "numeric" })
        : time.toLocaleTimeString("sv", { timeStyle: tickMs < 60_000 ? "medium" : "short" });
    ticks.push({ time: time.getTime(), label });
  }
  return ticks;
}

/** Highest first. @param {(Line & {value?: number})[]} lines @param {Labels["format"]} format */
function valueRows(lines, format) {
  const highest = lines.toSorted((one, other) => (other.value ?? -1) - (one.value ?? -1)).slice(0, MAX_TOOLTIP_ROWS);
  return highest.map(({ name, color, value }) => [
    html(`span.legend.color-${color}`, {}, name),
    html("b", {}, value === undefined ? "\u2013" : format(value)),
  ]);
}

/** @param {Labels} labels @param {Line[]} lines @param {TimeAxis} axis */
export function lineChart({ id, title, note, format, least, isSum }, lines, axis) {
  const peak = Math.max(0, ...lines.flatMap(({ points }) => points.map(({ value }) => value ?? 0)));
  const top = roundUp(Math.max(peak, least));
  const x = (/** @type {number} */ time) =>
    Math.max(0, Math.min(100, (100 * (time - axis.from)) / (axis.to - axis.from)));
  const path = (/** @type {Point[]} */ points) =>
    points.map(({ to: time, value }, at) => {
      if (value === undefined) return "";
      const place = `${x(time).toFixed(2)},${(100 - (100 * value) / top).toFixed(2)}`;
      // A line of no length shows a single point.
      return points[at - 1]?.value === undefined ? `M${place}L${place}` : `L${place}`;
    });
  const shade = (/** @type {Downtime} */ { from, to, color }) =>
    svg(`rect.downtime.color-${color}`, { x: x(from), width: x(to) - x(from), y: 0, height: 100 });
  const mark = (/** @type {Mark} */ { time, kind, text }) =>
    html(`i.mark.${kind}`, { title: text, style: { left: `${x(time)}%` } });
  const picture = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" },
    svg("title", {}, title),
    svg("desc", {}, `Peak ${format(peak)}`),
    svg("path.grid", { d: "M0,0H100M0,50H100M0,100H100" }),
    axis.down.map(shade),
    lines.map(({ color, points }) => svg(`path.line.color-${color}`, { d: path(points).join("") })),
  );
  const values = [top, top / 2, 0].map((value) => html("span", {}, value ? format(value).replace(/\.0+\b/, "") : "0"));
  const times = timeTicks(axis).map(({ time, label }) => html("span", { style: { left: `${x(time)}%` } }, label));
  const time = cursor?.time ?? axis.to;
  const current = lines.map((line) => ({ ...line, value: line.points.findLast(({ from }) => from < time)?.value }));
  const known = current.flatMap(({ value }) => value ?? []);
  // The newest step may be too short to have a sample.
  if (!cursor && known.length === 0) known.push(...lines.flatMap(({ points }) => points.at(-2)?.value ?? []));
  const total = isSum ? known.reduce((sum, value) => sum + value, 0) : Math.max(...known);
  const figure = html("p.figure", {}, known.length > 0 ? format(total) : "\u2013");
  const [first, last] = [time, cursor?.anchor || time].sort((one, other) => one - other);
  const selection = html("i.cursor", { hidden: !cursor, style: { left: `${x(first)}%`, right: `${100 - x(last)}%` } });
  const tooltip = html(
    "div.tooltip",
    { role: "status", style: { "--at": `${x(time)}%` } },
    cursor?.chart === id && [html("time", {}, clockRange(first, last)), first === last && valueRows(current, format)],
  );
  const plot = { tabindex: 0, role: "application", "aria-label": `${title}. ${KEYS_HELP}` };
  return html(
    "section.card.chart",
    { id },
    html("header", {}, html("h2", {}, title), html("p.note", {}, note), figure),
    html(
      "div.axes",
      {},
      html("div.values", {}, values),
      html("div.plot", { ...plot, ...cursorHandlers(id, axis) }, picture, selection, tooltip, axis.marks.map(mark)),
      html("div.times", {}, times),
    ),
  );
}
