// The table of members.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { count, duration, id, integer, size, span } from "../lib/format.js";
import { ownMember } from "../lib/health.js";
import { badge, meter, table } from "./card.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Int, MemberFacts, MemberReport, Responses } from "../lib/messages.js" */

const HEADINGS = [
  "Member",
  "Role",
  "Version",
  "#Revision",
  "#Lag",
  "#Sync p50",
  "#Sync p99",
  "Quota",
  "Backup",
  "#Watchers",
  "#Uptime",
];
const QUOTA_WARNING_SHARE = 0.8;

/** @param {Pick<MemberReport, "id" | "name">} member */
export function memberName(member) {
  return visible(member.name ?? id(member.id));
}

/** By the order of IDs, which all lists share. @param {{id?: string}[]} members @param {{id?: string}} member */
export function colorOf(members, member) {
  return members.filter((other) => id(other.id) < id(member.id)).length % 8;
}

/** @param {MemberReport} member */
function role(member) {
  const { error, facts, is_leader, is_learner } = member;
  if (error) return html("span", { title: visible(error) }, badge("no response", "critical"));
  if (facts?.witness?.is_alone) return badge("leader, one copy", "warning");
  if (facts?.witness?.is_refused) return badge("refuses to lead", "critical");
  if (facts?.replica?.is_diverged) return badge("replica, diverged", "critical");
  if (facts?.replica) return badge("replica");
  return is_leader ? badge("leader", "accent") : badge(is_learner ? "learner" : "follower");
}

/** @param {MemberFacts} facts */
function quota({ quota_bytes, quota_used_bytes, in_use_bytes }) {
  const [used, limit, stored] = [quota_used_bytes, quota_bytes, in_use_bytes].map(numberOf);
  const compressed = stored > 0 && stored < used && html("small.note", {}, `compressed to ${size(stored)}`);
  if (limit === 0) return [`${size(used)}, no limit`, compressed];
  const tone = used > QUOTA_WARNING_SHARE * limit ? "warning" : "accent";
  return html(
    "span.beside",
    {},
    meter(used / limit, tone),
    html("span", {}, `${size(used)} of ${size(limit)}`, compressed),
  );
}

/** @param {MemberFacts} facts */
function backup({ backup }) {
  if (!backup) return html("span.note", {}, "off");
  return backup.is_restorable ? `${span(numberOf(backup.age_ms) / 1000)} old` : badge("none yet", "warning");
}

/** @param {Int | undefined} lagMs */
function replicaLag(lagMs) {
  return html("small.note", {}, lagMs ? `up to ${span(Math.ceil(numberOf(lagMs) / 1000))} old` : "age unknown");
}

/** @param {MemberReport} member @returns {Child[]} */
function figures({ facts, lag_entries }) {
  if (!facts) return HEADINGS.slice(2).map(() => "\u2013");
  const { syncs, sync_p50_us, sync_p99_us } = facts.recent ?? {};
  return [
    visible(facts.graven_version ?? "etcd"),
    integer(numberOf(facts.revision)),
    [count(numberOf(lag_entries)), facts.replica && replicaLag(facts.replica.lag_ms)],
    ...[sync_p50_us, sync_p99_us].map((time) => (syncs ? duration(numberOf(time)) : "\u2013")),
    quota(facts),
    backup(facts),
    count(numberOf(facts.watchers)),
    span(numberOf(facts.uptime_ms) / 1000),
  ];
}

/** @param {Responses["explain"]} diagnosis */
export function memberTable(diagnosis) {
  return table(
    HEADINGS,
    (diagnosis.members ?? []).map((member, _, all) => [
      [
        html(`b.legend.color-${colorOf(all, member)}`, {}, memberName(member)),
        html(
          "small.note",
          {},
          html("code", {}, id(member.id)),
          member === ownMember(diagnosis) && " \u00b7 this member",
        ),
      ],
      role(member),
      ...figures(member),
    ]),
  );
}
