// What the members have recorded. The member that serves the page collects it, with the visitor's permissions.

import { numberOf } from "./api.js";
import { query } from "./resources.js";
import { currentRoute } from "./route.js";

/** @import { RecordedMember } from "./messages.js" */
/** A value of `undefined` interrupts the line. @typedef {{time: number, value: number | undefined}} Point */
/** @typedef {{from: number, to: number}} Interval */

export const PERIODS = [
  { name: "5m", label: "5 min", seconds: 300, stepSeconds: 5, tickSeconds: 60 },
  { name: "1h", label: "1 h", seconds: 3600, stepSeconds: 15, tickSeconds: 900 },
  { name: "6h", label: "6 h", seconds: 21_600, stepSeconds: 120, tickSeconds: 7200 },
  { name: "24h", label: "24 h", seconds: 86_400, stepSeconds: 360, tickSeconds: 21_600 },
  { name: "48h", label: "48 h", seconds: 172_800, stepSeconds: 720, tickSeconds: 43_200 },
];
const MAX_REFRESH_MS = 30_000;
/** A shorter part of a step gives no useful rate. */
const MIN_RECORDED_MS = 1000;
/** A step that is recorded for less than this share of its time includes downtime. */
const WHOLE_STEP_SHARE = 0.98;

export function currentPeriod() {
  return PERIODS.find(({ name }) => name === currentRoute().parameters.period) ?? PERIODS[0];
}

/** @param {string[]} series */
export function record(series) {
  const { seconds, stepSeconds } = currentPeriod();
  const request = { seconds, step_seconds: stepSeconds, series, with_events: true, all_members: true };
  return query("record", request, Math.min(1000 * stepSeconds, MAX_REFRESH_MS));
}

/** @param {RecordedMember} member @returns {(Interval & {recorded: number})[]} */
function stepsOf({ start_ms, step_ms, now_ms, recorded_ms = [] }) {
  return recorded_ms.map((recorded, at) => {
    const from = numberOf(start_ms) + at * numberOf(step_ms);
    return { from, to: Math.min(from + numberOf(step_ms), numberOf(now_ms)), recorded: numberOf(recorded) };
  });
}

/**
 * One point for each step. The member omits a series that is always 0.
 * @param {RecordedMember} member @param {string} name @param {"rate" | "p99" | "level"} reading @returns {Point[]}
 */
export function pointsOf(member, name, reading) {
  const series = (member.series ?? []).filter((one) => one.name === name);
  const steps = stepsOf(member);
  const last = steps.at(-1);
  if (last && last.to - last.from < MIN_RECORDED_MS) steps.pop();
  return steps.map(({ to, recorded }, at) => {
    const sum = (/** @type {"values" | "counts" | "p99_us"} */ field) =>
      series.reduce((total, one) => total + numberOf(one[field]?.[at]), 0);
    if (recorded === 0 || (reading === "p99" && sum("counts") === 0)) return { time: to, value: undefined };
    if (reading === "p99") return { time: to, value: sum("p99_us") };
    if (reading === "level") return { time: to, value: sum("values") };
    const total = series.some(({ counts }) => counts) ? sum("counts") : sum("values");
    return { time: to, value: (1000 * total) / Math.max(recorded, MIN_RECORDED_MS) };
  });
}

/** The steps after its first record in which the member did not always run. @param {RecordedMember} member */
export function downtimeOf(member) {
  const steps = stepsOf(member);
  const first = steps.findIndex(({ recorded }) => recorded > 0);
  /** @type {Interval[]} */
  const intervals = [];
  for (const { from, to, recorded } of steps.slice(first + 1, -1)) {
    if (recorded >= WHOLE_STEP_SHARE * (to - from)) continue;
    const previous = intervals.at(-1);
    if (previous?.to === from) previous.to = to;
    else intervals.push({ from, to });
  }
  return intervals;
}
