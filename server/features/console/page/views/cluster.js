// The first screen: is the cluster healthy, how busy is it, and with what.

import { numberOf } from "../lib/api.js";
import { html } from "../lib/dom.js";
import { duration, id, plural, rate, size } from "../lib/format.js";
import { health, ownMember } from "../lib/health.js";
import { card, loaded } from "../parts/card.js";
import { heatMap, ratesOf, trafficOf } from "../parts/heat-map.js";
import { lineChart } from "../parts/line-chart.js";
import { findingList, memberTable } from "../parts/members.js";
import { spaceMap } from "../parts/space-map.js";

/** @import { Health } from "../lib/health.js" */
/** @import { Int, MemberFacts, MemberReport } from "../lib/messages.js" */

/** @param {"writes" | "reads"} field @param {string} title @param {number} color */
function requestChart(field, title, color) {
  const { data } = trafficOf("");
  const labels = {
    id: field,
    title,
    note: "on this member",
    format: (/** @type {number} */ value) => `${rate(value)}/s`,
  };
  return lineChart(labels, [{ color, points: data ? ratesOf(data, data.total, [field]) : [] }]);
}

/**
 * @param {Health | undefined} data @param {MemberReport | undefined} of
 * @param {(facts: MemberFacts) => Int | undefined} pick
 */
function pointsOf(data, of, pick) {
  return (data?.samples ?? []).flatMap(({ time, members }) => {
    const facts = members.find((member) => member.id === of?.id)?.facts;
    return facts ? [{ time, value: numberOf(pick(facts)) }] : [];
  });
}

/** @param {Health | undefined} data */
function charts(data) {
  const syncs = (data?.members ?? []).map((member, at) => ({
    color: at % 8,
    points: pointsOf(data, member, (facts) => facts.recent?.sync_p99_us),
  }));
  const used = pointsOf(data, data && ownMember(data), (facts) => facts.quota_used_bytes);
  return html(
    "div.columns.four",
    {},
    requestChart("writes", "Writes", 0),
    requestChart("reads", "Reads", 1),
    lineChart({ id: "syncs", title: "Log sync", note: "p99, slowest member", format: duration }, syncs),
    lineChart({ id: "size", title: "Database", note: "with history", format: size }, [{ color: 3, points: used }]),
  );
}

/** @param {Health} data */
function summary(data) {
  const { members = [], header } = data;
  const up = `${members.filter(({ error }) => !error).length} of ${plural(members.length, "member")} responding`;
  const leader = members.some(({ is_leader }) => is_leader)
    ? `term ${numberOf(ownMember(data)?.facts?.term)}`
    : "no leader";
  return [up, leader, `cluster ${id(header?.cluster_id)}`].join(" \u00b7 ");
}

export function clusterView() {
  const found = health();
  return [
    findingList(found.data?.findings ?? []),
    charts(found.data),
    card({ id: "members", title: "Members", note: found.data && summary(found.data) }, loaded(found, memberTable)),
    html("div.columns", {}, spaceMap(""), heatMap("", "brief")),
  ];
}
