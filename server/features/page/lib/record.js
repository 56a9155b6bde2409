// What the members have recorded. The member that serves the page collects it, with the visitor's permissions.

import { call, numberOf } from "./api.js";
import { MAX_SECONDS, currentPeriod } from "./period.js";
import { resource } from "./resources.js";

/** @import { RecordedMember } from "./messages.js" */
/** @typedef {{from: number, to: number}} Interval */
/** It is drawn at `to`. Without a value it interrupts the line. @typedef {Interval & {value?: number}} Point */
/** @typedef {Interval & {members: RecordedMember[], periodId: string}} Records */

const MAX_STEPS = 240;
const MIN_STEP_SECONDS = 5;
const MAX_REFRESH_MS = 30_000;
/** A shorter part of a step gives no useful rate. */
const MIN_RECORDED_MS = 1000;
/** A step that is recorded for less than this share of its time includes downtime. */
const WHOLE_STEP_SHARE = 0.98;

/** The members' clock minus the browser's. */
let clockOffsetMs = 0;

export const membersTime = () => Date.now() + clockOffsetMs;

/** While another period is loading, the data is that of the previous one. @param {string[]} series */
export function record(series) {
  const period = currentPeriod();
  const { zoom } = period;
  const periodId = JSON.stringify(zoom ?? period.name);
  const extent = () => {
    const end = Math.min(zoom?.to ?? Infinity, membersTime());
    // One step more makes up for the time that the request takes.
    const wanted = zoom ? (end - zoom.from) / 1000 + MIN_STEP_SECONDS : period.seconds;
    const seconds = Math.min(Math.max(Math.ceil(wanted), 1), MAX_SECONDS);
    return { seconds, step_seconds: Math.max(MIN_STEP_SECONDS, Math.ceil(seconds / MAX_STEPS)) };
  };
  /** @param {AbortSignal} signal @returns {Promise<Records>} */
  const load = async (signal) => {
    // The member includes the step that contains `end_ms`.
    const request = { ...extent(), end_ms: zoom?.to && zoom.to - 1, series, with_events: true, all_members: true };
    const { members = [] } = await call("record", request, signal);
    members.sort((one, other) => (one.name ?? "").localeCompare(other.name ?? ""));
    const now = Math.max(0, ...members.map(({ now_ms }) => numberOf(now_ms))) || Date.now();
    clockOffsetMs = now - Date.now();
    const to = Math.max(0, ...members.map((member) => stepsOf(member).at(-1)?.to ?? 0)) || now;
    const from = zoom ? Math.max(zoom.from, to - 1000 * MAX_SECONDS) : to - 1000 * period.seconds;
    return { members, from, to, periodId };
  };
  const found = resource(["record", periodId], load, Math.min(1000 * extent().step_seconds, MAX_REFRESH_MS), "record");
  return { ...found, isLoading: found.data?.periodId !== periodId && !found.error };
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
 * @param {RecordedMember} member @param {string} name @param {"rate" | "p99" | "mean" | "level"} reading
 * @param {string} [label] Without it, the sum of all labels. @returns {Point[]}
 */
export function pointsOf(member, name, reading, label) {
  const series = (member.series ?? []).filter((one) => one.name === name && (!label || one.label === label));
  const steps = stepsOf(member);
  const last = steps.at(-1);
  if (last && last.to - last.from < MIN_RECORDED_MS) steps.pop();
  return steps.map(({ from, to, recorded }, at) => {
    const sum = (/** @type {"values" | "counts" | "p99_us"} */ field) =>
      series.reduce((total, one) => total + numberOf(one[field]?.[at]), 0);
    if (recorded === 0 || (["p99", "mean"].includes(reading) && sum("counts") === 0)) return { from, to };
    if (reading === "p99") return { from, to, value: sum("p99_us") };
    if (reading !== "rate") return { from, to, value: sum("values") };
    const total = series.some(({ counts }) => counts) ? sum("counts") : sum("values");
    return { from, to, value: (1000 * total) / Math.max(recorded, MIN_RECORDED_MS) };
  });
}

/** The steps in which a member did not always run, after the first record of `all`. @param {RecordedMember} member */
export function downtimeOf(member, all = [member]) {
  const first = Math.min(...all.flatMap(stepsOf).flatMap(({ to, recorded }) => (recorded > 0 ? to : [])));
  const steps = stepsOf(member).filter(({ from, to }) => from >= first && to < numberOf(member.now_ms));
  /** @type {Interval[]} */
  const intervals = [];
  for (const { from, to, recorded } of steps) {
    if (recorded >= WHOLE_STEP_SHARE * (to - from)) continue;
    const previous = intervals.at(-1);
    if (previous?.to === from) previous.to = to;
    else intervals.push({ from, to });
  }
  return intervals;
}
