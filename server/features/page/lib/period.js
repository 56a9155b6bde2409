// The time that the charts show: `period=1h` until now, or a zoom such as `from=2026-01-31T14:05:00Z&to=...`.

import { currentRoute, linkWith } from "./route.js";

/** Without `to`, it goes on until now. @typedef {{from: number, to?: number}} Zoom */

export const MAX_SECONDS = 172_800;
export const PERIODS = [
  { name: "5m", label: "5 min", seconds: 300 },
  { name: "1h", label: "1 h", seconds: 3600 },
  { name: "6h", label: "6 h", seconds: 21_600 },
  { name: "24h", label: "24 h", seconds: 86_400 },
  { name: "48h", label: "48 h", seconds: MAX_SECONDS },
];
export const NO_ZOOM = { from: undefined, to: undefined };

/** @param {number} time */
const toText = (time) => new Date(time).toISOString().replace(/\.\d+/, "");

/** `Date.parse` alone accepts February 30, and times in the browser's zone. */
function toTime(text = "") {
  const time = Date.parse(text);
  return time > 0 && toText(time) === text ? time : NaN;
}

/** @returns {(typeof PERIODS)[number] & {zoom?: Zoom, error?: string}} */
export function currentPeriod() {
  const { period: name, from, to } = currentRoute().parameters;
  const period = PERIODS.find((period) => period.name === name) ?? PERIODS[0];
  if (from === undefined && to === undefined) return period;
  const zoom = { from: toTime(from), to: to === undefined ? undefined : toTime(to) };
  if ([zoom.from, zoom.to].includes(NaN)) return { ...period, error: "needs times such as 2026-01-31T14:05:00Z" };
  if (zoom.to && zoom.to <= zoom.from) return { ...period, error: "must end after it begins" };
  return { ...period, zoom };
}

/** @param {Zoom} zoom */
export function zoomLink({ from, to }) {
  return linkWith({ from: toText(from), to: to && toText(1000 * Math.ceil(to / 1000)) });
}
