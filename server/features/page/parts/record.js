// The members' records: charts, and the list of events.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { clock, clockRange, count, duration, id, rate, size, timeZone } from "../lib/format.js";
import { NO_ZOOM, PERIODS, currentPeriod, zoomLink } from "../lib/period.js";
import { downtimeOf, pointsOf, record } from "../lib/record.js";
import { linkWith } from "../lib/route.js";
import { badge, card, choice, empty, loaded } from "./card.js";
import { lineChart } from "./line-chart.js";
import { colorOf, memberName } from "./members.js";
import { commandLine } from "./undo.js";

/** @import { RecordedEvent, RecordedMember } from "../lib/messages.js" */
/** @import { Records } from "../lib/record.js" */
/** @import { Line, Mark, Reading } from "./line-chart.js" */

const EVENT_ROWS = 100;
const perSecond = (/** @type {number} */ value) => `${rate(value)}/s`;
/** `least` is the smallest top of an axis. @type {Record<"rate" | "p99" | "mean" | "level", Reading>} */
const READINGS = {
  rate: { format: perSecond, least: 1, note: "sum", isSum: true },
  p99: { format: duration, least: 1000, note: "p99" },
  mean: { format: duration, least: 1000, note: "between members" },
  level: { format: size, least: 1000, note: "largest" },
};
/** @type {({id: string, title: string, series: string, reading: keyof typeof READINGS} & Partial<Reading>)[]} */
const CHARTS = [
  // Every member applies every revision, so a single survivor shows the writes of the whole cluster.
  { id: "revisions", title: "Revisions", series: "revisions", reading: "rate", note: "whole cluster", isSum: false },
  { id: "writes", title: "Writes", series: "write_latency", reading: "rate" },
  { id: "write-latency", title: "Write latency", series: "write_latency", reading: "p99" },
  { id: "syncs", title: "Log sync", series: "sync_latency", reading: "p99" },
  { id: "reads", title: "Reads", series: "read_latency", reading: "rate" },
  { id: "read-latency", title: "Read latency", series: "read_latency", reading: "p99" },
  { id: "round-trips", title: "Round trips", series: "peer_round_trip", reading: "mean" },
  { id: "errors", title: "Errors", series: "errors", reading: "rate" },
  { id: "size", title: "Database", series: "data_bytes", reading: "level" },
  { id: "memory", title: "Memory", series: "memory_bytes", reading: "level" },
];
const LEGENDS = { start: "start", election: "election", "no-leader": "no leader", down: "down, or not recorded" };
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
  return all.filter(({ event }) => event.kind !== "call").sort((one, other) => other.time - one.time);
}

/** @param {RecordedEvent} event */
function describe({ kind, source, text, detail, time_ms, last_ms, count: times }) {
  // An idle member records nothing, so the time of its crash is not known.
  const isUncertain = (kind === "crash" || kind === "end") && numberOf(last_ms) > numberOf(time_ms);
  const until = isUncertain && `at some time until ${clock(numberOf(last_ms))}`;
  const repeats = numberOf(times) > 1 && `${count(numberOf(times))} times`;
  const subject = kind === "setting" || kind === "change" ? source : undefined;
  return visible([subject, text, detail, until, repeats].filter(Boolean).join(" \u00b7 "));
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
    } else if (kind === "election") {
      const lost = `${clock(time)} ${memberName(member)}: there is no leader`;
      marks.set(`${member.id} ${time} no leader`, { time, kind: "no-leader", text: lost });
    }
  }
  return [...marks.values()];
}

/**
 * One line for each member, or for each of its peers.
 * @param {Records} records @param {(typeof CHARTS)[number]} chart @returns {Line[]}
 */
function linesOf({ members, from }, { series, reading }) {
  return members.flatMap((member) => {
    const peers = series === "peer_round_trip" ? members.filter((peer) => peer !== member) : [undefined];
    return peers.map((peer) => ({
      name: memberName(member) + (peer ? ` \u2192 ${memberName(peer)}` : ""),
      color: colorOf(members, member),
      points: pointsOf(member, series, reading, peer && id(peer.id)).filter(({ to }) => to >= from),
    }));
  });
}

/**
 * A sum lacks the requests of the members without a record.
 * @param {Records} records @param {(typeof CHARTS)[number]} chart
 */
function labelsOf({ members }, chart) {
  const labels = { ...READINGS[chart.reading], ...chart };
  const recorded = members.filter(({ error }) => !error).length;
  const isPartial = labels.isSum && recorded < members.length;
  return isPartial ? { ...labels, note: `sum of ${recorded} of ${members.length} members` } : labels;
}

/** @param {Records} records */
function charts(records) {
  const { members, from, to } = records;
  const steps = linesOf(records, CHARTS[0]).flatMap(({ points }) => points);
  const times = [...new Map(steps.map((step) => [step.from, step.to])).values()].sort((one, other) => one - other);
  const down = members.flatMap((one) =>
    downtimeOf(one, members).map((time) => ({ ...time, color: colorOf(members, one) })),
  );
  const axis = { from, to, times, down, marks: marksOf(members).filter(({ time }) => time >= from) };
  const drawn = CHARTS.map((one) => lineChart(labelsOf(records, one), linesOf(records, one), axis));
  const missing = members.flatMap((member) =>
    member.error ? html("li", {}, `No record of member ${memberName(member)}: ${visible(member.error)}.`) : [],
  );
  return [
    html("ul.notice.warning", { id: "missing", hidden: missing.length === 0 }, missing),
    steps.some(({ value }) => value !== undefined)
      ? html("div.columns.three", {}, drawn)
      : missing.length === 0 && empty("Nothing is recorded for this time. Members keep their last 48 hours."),
  ];
}

/** The address of `gravenctl console` has a token, which must not be shared. @param {Records} records */
function share(records) {
  const hasToken = /^\/[\da-f]{32}\//.test(location.pathname);
  const note = hasToken ? "Append this to the address of any console of this cluster" : "A link to these charts";
  const link = commandLine((hasToken ? "" : location.origin + location.pathname) + zoomLink(records));
  return [
    html("button", { popovertarget: "share" }, "Share"),
    html("div", { id: "share", popover: true }, html("p.note", {}, note), link),
  ];
}

function periodText() {
  const { zoom, label } = currentPeriod();
  return !zoom ? `in the last ${label}` : zoom.to ? clockRange(zoom.from, zoom.to) : `since ${clock(zoom.from)}`;
}

export function recordCharts() {
  const found = record(SERIES);
  const names = (found.data?.members ?? []).map((member, _, all) =>
    html(`span.legend.color-${colorOf(all, member)}`, {}, memberName(member)),
  );
  const marks = Object.entries(LEGENDS).map(([kind, label]) => html(`span.legend.${kind}`, {}, label));
  const zone = html("small.note", { id: "zone" }, `times in ${timeZone()}`);
  const periods = PERIODS.map(({ name, label }) => /** @type {[string, string]} */ ([name, label]));
  const { name, label, zoom, error } = currentPeriod();
  const reset = html("a.button", { id: "zoom", href: linkWith(NO_ZOOM), title: "Reset" }, `${periodText()} \u00d7`);
  const hint = zoom ? reset : html("small.note", {}, "Drag in a chart to zoom");
  const tools = [hint, choice("period", zoom ? "" : name, periods, NO_ZOOM), found.data && share(found.data)];
  return html(
    "div.stack",
    { id: "record", "aria-busy": found.isLoading && "true" },
    html("header", {}, html("div.legends", {}, names, marks, zone), html("div.tools", {}, tools)),
    html("p.error", { hidden: !error }, error && `The range in this link ${error}. Showing the last ${label}.`),
    loaded(found, charts),
  );
}

export function eventList() {
  const found = record(SERIES);
  const { members = [], from = 0 } = found.data ?? {};
  const events = eventsOf(members).filter(({ event, time }) => Math.max(time, numberOf(event.last_ms)) >= from);
  const omitted = members.reduce((sum, member) => sum + numberOf(member.omitted_events), 0);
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
    { id: "events", title: "Events", note: `${part}${periodText()}` },
    loaded(found, () => (rows.length > 0 ? html("ul.scroll", {}, rows) : empty("No events."))),
  );
}
