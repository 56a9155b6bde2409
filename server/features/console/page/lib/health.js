// The diagnosis of the cluster.

import { query } from "./resources.js";

/** @import { Responses } from "./messages.js" */

const REFRESH_MS = 5000;

export function health() {
  return query("diagnose", {}, REFRESH_MS);
}

/** The member that serves the page. @param {Responses["diagnose"]} diagnosis */
export function ownMember({ header, members }) {
  return members?.find(({ id }) => id === header?.member_id);
}
