// The diagnosis of the cluster.

import { query } from "./resources.js";

/** @import { MemberReport, Responses } from "./messages.js" */

const REFRESH_MS = 5000;

export function health() {
  return query("diagnose", {}, REFRESH_MS);
}

/** The states of a witness or a replica are among the alarms. @param {MemberReport} member @param {string} name */
export function hasAlarm({ facts }, name) {
  return (facts?.alarms ?? []).some((alarm) => alarm.name === name);
}

/** The member that serves the page. @param {Responses["diagnose"]} diagnosis */
export function ownMember({ header, members }) {
  return members?.find(({ id }) => id === header?.member_id);
}
