// A figure with its last two minutes.

import { html, svg } from "../lib/dom.js";
import { span } from "../lib/format.js";

/** @typedef {{time: number, value: number}} Point */
/** @typedef {{color: number, points: Point[]}} Series */

const CHART_MS = 120_000;

/**
 * The figure is the largest of the newest values.
 * @param {{id: string, title: string, note: string, format: (value: number) => string}} labels @param {Series[]} series
 */
export function lineChart({ id, title, note, format }, series) {
  const drawn = series.filter(({ points }) => points.length > 0);
  const all = drawn.flatMap(({ points }) => points);
  const end = Math.max(...all.map(({ time }) => time));
  const peak = Math.max(0, ...all.map(({ value }) => value));
  const newest = Math.max(0, ...all.filter(({ time }) => time === end).map(({ value }) => value));
  const x = (/** @type {Point} */ { time }) => (100 * (1 - (end - time) / CHART_MS)).toFixed(2);
  const y = (/** @type {Point} */ { value }) => (97 - (peak > 0 ? (90 * value) / peak : 0)).toFixed(2);
  const shapes = drawn.map(({ color, points }) => {
    const line = `M${x(points[0])},${y(points[0])}${points.map((point) => `L${x(point)},${y(point)}`).join("")}`;
    const area = drawn.length === 1 && svg("path.area", { d: `${line}V100H${x(points[0])}Z` });
    return svg(`g.color-${color}`, {}, area, svg("path.line", { d: line }));
  });
  const covered = Math.max(0, ...all.map(({ time }) => end - time));
  const range = `Peak ${format(peak)} in the last ${span(covered / 1000)}`;
  return html(
    "section.card.chart",
    { id },
    html("header", {}, html("h2", {}, title), html("p.note", {}, note)),
    html("p.figure", {}, all.length > 0 ? format(newest) : "\u2013"),
    svg(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" },
      svg("title", {}, title),
      svg("desc", {}, range),
      shapes,
    ),
    html("footer", {}, range),
  );
}
