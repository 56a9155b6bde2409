// The diagnosis of the cluster.

import { call } from "./api.js";
import { resource } from "./resources.js";

/** @import { Responses } from "./messages.js" */

const REFRESH_MS = 5000;
/** The member waits only 3 s for its peers, so after this time it is frozen or cut off. */
const TIMEOUT_MS = 10_000;

export function health() {
  return resource(["health"], () => call("explain", {}, AbortSignal.timeout(TIMEOUT_MS)), REFRESH_MS);
}

/** The member that serves the page. @param {Responses["explain"]} diagnosis */
export function ownMember({ header, members }) {
  return members?.find(({ id }) => id === header?.member_id);
}
