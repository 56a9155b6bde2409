// One figure over time, with a line for each member. The labels are HTML, so that they keep their size at any width.

import { html, svg } from "../lib/dom.js";

/** @import { Interval, Point } from "../lib/record.js" */
/** @typedef {{color: number, points: Point[], downtime: Interval[]}} Line */
/** @typedef {{time: number, kind: "start" | "election", text: string}} Mark */
/** @typedef {Interval & {tickMs: number, marks: Mark[]}} TimeAxis */
/** @typedef {{id: string, title: string, note: string, format: (value: number) => string, least: number}} Labels */

const DAY_MS = 86_400_000;

/** The next number whose half is round too. @param {number} value */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((digit) => digit * unit >= value) ?? 10);
}

/** Round local times. Midnight is labeled with its day. @param {TimeAxis} axis */
function timeTicks({ from, to, tickMs }) {
  const offset = -60_000 * new Date(to).getTimezoneOffset();
  const ticks = [];
  for (let local = Math.ceil((from + offset) / tickMs) * tickMs; local <= to + offset; local += tickMs) {
    const time = new Date(local - offset);
    const label =
      local % DAY_MS === 0
        ? time.toLocaleDateString("en-US", { month: "short", day: "numeric" })
        : time.toLocaleTimeString("sv", { hour: "2-digit", minute: "2-digit" });
    ticks.push({ time: time.getTime(), label });
  }
  return ticks;
}

/** @param {Labels} labels @param {number | undefined} newest @param {Line[]} lines @param {TimeAxis} axis */
export function lineChart({ id, title, note, format, least }, newest, lines, axis) {
  const peak = Math.max(0, ...lines.flatMap(({ points }) => points.map(({ value }) => value ?? 0)));
  const top = roundUp(Math.max(peak, least));
  const x = (/** @type {number} */ time) =>
    Math.max(0, Math.min(100, (100 * (time - axis.from)) / (axis.to - axis.from)));
  const path = (/** @type {Point[]} */ points) =>
    points.map(({ time, value }, at) => {
      if (value === undefined) return "";
      const place = `${x(time).toFixed(2)},${(100 - (100 * value) / top).toFixed(2)}`;
      // A line of no length shows a single point.
      return points[at - 1]?.value === undefined ? `M${place}L${place}` : `L${place}`;
    });
  const shade = (/** @type {Interval} */ { from, to }) =>
    svg("rect.downtime", { x: x(from), width: x(to) - x(from), y: 0, height: 100 });
  const mark = (/** @type {Mark} */ { time, kind, text }) =>
    html(`i.mark.${kind}`, { title: text, style: { left: `${x(time)}%` } });
  const picture = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" },
    svg("title", {}, title),
    svg("desc", {}, `Peak ${format(peak)}`),
    svg("path.grid", { d: "M0,0H100M0,50H100M0,100H100" }),
    lines.map(({ color, points, downtime }) =>
      svg(`g.color-${color}`, {}, downtime.map(shade), svg("path.line", { d: path(points).join("") })),
    ),
  );
  const values = [top, top / 2, 0].map((value) => html("span", {}, value ? format(value).replace(/\.0+\b/, "") : "0"));
  const times = timeTicks(axis).map(({ time, label }) => html("span", { style: { left: `${x(time)}%` } }, label));
  const figure = html("p.figure", {}, newest === undefined ? "\u2013" : format(newest));
  return html(
    "section.card.chart",
    { id },
    html("header", {}, html("h2", {}, title), html("p.note", {}, note), figure),
    html(
      "div.axes",
      {},
      html("div.values", {}, values),
      html("div.plot", {}, picture, axis.marks.map(mark)),
      html("div.times", {}, times),
    ),
  );
}
