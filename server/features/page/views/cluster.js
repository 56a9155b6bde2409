// The first screen: is the cluster healthy, how busy is it, with what, and what has changed.

import { numberOf } from "../lib/api.js";
import { html } from "../lib/dom.js";
import { id, integer, plural } from "../lib/format.js";
import { health, ownMember } from "../lib/health.js";
import { card, loaded } from "../parts/card.js";
import { deletionList } from "../parts/deletions.js";
import { findingList } from "../parts/findings.js";
import { heatMap } from "../parts/heat-map.js";
import { memberTable } from "../parts/members.js";
import { eventList, recordCharts } from "../parts/record.js";
import { spaceMap } from "../parts/space-map.js";

/** @import { Responses } from "../lib/messages.js" */

/** @param {Responses["explain"]} data */
function summary(data) {
  const { members = [], header } = data;
  const up = `${members.filter(({ error }) => !error).length} of ${plural(members.length, "member")} responding`;
  const leader = members.some(({ is_leader }) => is_leader)
    ? `term ${integer(numberOf(ownMember(data)?.facts?.term))}`
    : "no leader";
  const witness = members.some(({ facts }) => facts?.witness) ? ["with a witness"] : [];
  return [up, ...witness, leader, `cluster ${id(header?.cluster_id)}`].join(" \u00b7 ");
}

export function clusterView() {
  const found = health();
  const findings = found.data && loaded(found, ({ findings = [] }) => findingList(findings));
  const note = found.data && !found.error && summary(found.data);
  return [
    html("div.stack", { hidden: !found.data || !(found.error || found.data.findings) }, findings),
    recordCharts(),
    card({ id: "members", title: "Members", note }, loaded(found, memberTable)),
    html("div.columns", {}, eventList(), deletionList()),
    html("div.columns", {}, spaceMap(""), heatMap("", "brief")),
  ];
}
