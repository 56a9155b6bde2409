// The diagnosis of the cluster.

import { call } from "./api.js";
import { resource } from "./resources.js";

/** @import { MemberReport, Responses } from "./messages.js" */

const REFRESH_MS = 5000;

export function health() {
  // `gravenctl console` may be connected to a member of an earlier release.
  const load = () =>
    call("explain", {}).catch((error) => (error.isUnimplemented ? call("diagnose", {}) : Promise.reject(error)));
  return resource(["health"], load, REFRESH_MS);
}

/** The states of a witness or a replica are among the alarms. @param {MemberReport} member @param {string} name */
export function hasAlarm({ facts }, name) {
  return (facts?.alarms ?? []).some((alarm) => alarm.name === name);
}

/** The member that serves the page. @param {Responses["diagnose"]} diagnosis */
export function ownMember({ header, members }) {
  return members?.find(({ id }) => id === header?.member_id);
}
