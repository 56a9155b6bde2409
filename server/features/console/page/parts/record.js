// The members' records: charts, and the list of events.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, count, duration, rate, size, timeZone } from "../lib/format.js";
import { PERIODS, currentPeriod, downtimeOf, pointsOf, record } from "../lib/record.js";
import { badge, card, choice, empty, loaded } from "./card.js";
import { lineChart } from "./line-chart.js";
import { colorOf, memberName } from "./members.js";

/** @import { RecordedEvent, RecordedMember } from "../lib/messages.js" */
/** @import { Mark } from "./line-chart.js" */

const EVENT_ROWS = 100;
/** `least` is the smallest top of an axis. */
const READINGS = {
  rate: { format: (/** @type {number} */ value) => `${rate(value)}/s`, least: 1, note: "sum" },
  p99: { format: duration, least: 1000, note: "p99" },
  level: { format: size, least: 1000, note: "largest" },
};
/** @type {{id: string, title: string, series: string, reading: keyof typeof READINGS}[]} */
const CHARTS = [
  { id: "writes", title: "Writes", series: "write_latency", reading: "rate" },
  { id: "write-latency", title: "Write latency", series: "write_latency", reading: "p99" },
  { id: "reads", title: "Reads", series: "read_latency", reading: "rate" },
  { id: "read-latency", title: "Read latency", series: "read_latency", reading: "p99" },
  { id: "errors", title: "Errors", series: "errors", reading: "rate" },
  { id: "syncs", title: "Log sync", series: "sync_latency", reading: "p99" },
  { id: "size", title: "Database", series: "data_bytes", reading: "level" },
  { id: "memory", title: "Memory", series: "memory_bytes", reading: "level" },
];
const LEGENDS = { start: "start", election: "election", down: "down, or not recorded" };
const SERIES = [...new Set(CHARTS.map(({ series }) => series))];
/** @type {Record<string, "warning" | "critical" | undefined>} */
const TONES = {
  crash: "critical",
  "failed-start": "critical",
  fatal: "critical",
  error: "critical",
  warning: "warning",
};

/** Newest first. @param {RecordedMember[]} members */
function eventsOf(members) {
  const all = members.flatMap((member) => {
    const color = colorOf(members, member);
    return (member.events ?? []).map((event) => ({ event, member, color, time: numberOf(event.time_ms) }));
  });
  return all.sort((one, other) => other.time - one.time);
}

/** @param {RecordedEvent} event */
function describe({ kind, source, text, detail, time_ms, last_ms, count: times }) {
  // An idle member records nothing, so the time of its crash is not known.
  if (kind === "crash" && numberOf(last_ms) > numberOf(time_ms))
    return `at some time until ${clock(numberOf(last_ms))}`;
  const repeats = numberOf(times) > 1 && `${count(numberOf(times))} times`;
  const subject = kind === "setting" || kind === "change" ? source : undefined;
  return visible([subject, text, detail, repeats].filter(Boolean).join(" \u00b7 "));
}

/** @param {RecordedMember[]} members @returns {Mark[]} */
function marksOf(members) {
  /** @type {Map<string, Mark>} */
  const marks = new Map();
  for (const { event, member, time } of eventsOf(members)) {
    const { kind, source, text = "" } = event;
    if (kind === "start") {
      marks.set(`${member.id} ${time}`, { time, kind, text: `${clock(time)} ${memberName(member)} started` });
    } else if (kind === "election" && source && source !== "0") {
      // Every member records the same leader and term.
      marks.set(`${source} ${text}`, { time, kind, text: `${clock(time)} ${visible(text)}` });
    }
  }
  return [...marks.values()];
}

/** @param {RecordedMember[]} members */
function charts(members) {
  const { seconds, tickSeconds } = currentPeriod();
  const to = Math.max(0, ...members.map(({ now_ms }) => numberOf(now_ms))) || Date.now();
  const axis = { from: to - 1000 * seconds, to, tickMs: 1000 * tickSeconds, marks: marksOf(members) };
  const downtimes = members.map(downtimeOf);
  const chart = (/** @type {(typeof CHARTS)[number]} */ { id, title, series, reading }) => {
    const lines = members.map((member, at) => ({
      color: colorOf(members, member),
      points: pointsOf(member, series, reading),
      downtime: downtimes[at],
    }));
    const values = lines.flatMap(({ points }) => points.at(-1)?.value ?? []);
    const newest = reading === "rate" ? values.reduce((sum, value) => sum + value, 0) : Math.max(...values);
    return lineChart({ id, title, ...READINGS[reading] }, values.length > 0 ? newest : undefined, lines, axis);
  };
  const missing = members.filter(({ error }) => error);
  return [
    html(
      "ul",
      { id: "missing", hidden: missing.length === 0 },
      missing.map((member) =>
        html("li", {}, `No record of member ${memberName(member)}: ${visible(member.error ?? "")}.`),
      ),
    ),
    html("div.columns.four", {}, CHARTS.map(chart)),
  ];
}

export function recordCharts() {
  const found = record(SERIES);
  const names = (found.data?.members ?? []).map((member, _, all) =>
    html(`span.legend.color-${colorOf(all, member)}`, {}, memberName(member)),
  );
  const marks = Object.entries(LEGENDS).map(([kind, label]) => html(`span.legend.${kind}`, {}, label));
  const zone = html("small.note", { id: "zone" }, `times in ${timeZone()}`);
  const periods = PERIODS.map(({ name, label }) => /** @type {[string, string]} */ ([name, label]));
  return html(
    "div.stack",
    { id: "record" },
    html("header", {}, html("div.legends", {}, names, marks, zone), choice("period", currentPeriod().name, periods)),
    loaded(found, ({ members = [] }) => charts(members)),
  );
}

export function eventList() {
  const found = record(SERIES);
  const events = eventsOf(found.data?.members ?? []);
  const omitted = (found.data?.members ?? []).reduce((sum, member) => sum + numberOf(member.omitted_events), 0);
  const shown = events.slice(0, EVENT_ROWS);
  const all = events.length + omitted;
  const part = all > shown.length ? `${shown.length} of ${count(all)} ` : "";
  const rows = shown.map(({ event, member, color, time }) =>
    html(
      "li",
      {},
      html("span.note", {}, clock(time)),
      html(`b.legend.color-${color}`, {}, memberName(member)),
      badge(visible(event.kind ?? ""), TONES[event.kind ?? ""]),
      html("span", {}, describe(event)),
    ),
  );
  return card(
    { id: "events", title: "Events", note: `${part}in the last ${currentPeriod().label}` },
    loaded(found, () => (rows.length > 0 ? html("ul.scroll", {}, rows) : empty("No events."))),
  );
}
