// The diagnosis of the cluster, with those of the last minutes for the charts.

import { call } from "./api.js";
import { resource } from "./resources.js";

/** @import { MemberReport, Responses } from "./messages.js" */
/** @typedef {Responses["diagnose"] & {samples: {time: number, members: MemberReport[]}[]}} Health */

const REFRESH_MS = 5000;
const KEPT_MS = 120_000;

export function health() {
  /** @param {AbortSignal} signal @param {Health | undefined} previous @returns {Promise<Health>} */
  const load = async (signal, previous) => {
    const diagnosis = await call("diagnose", {}, signal);
    const time = Date.now();
    const kept = previous?.samples.filter((sample) => time - sample.time <= KEPT_MS) ?? [];
    return { ...diagnosis, samples: [...kept, { time, members: diagnosis.members ?? [] }] };
  };
  return resource(["health"], load, REFRESH_MS);
}

/** The member that serves the page. @param {Responses["diagnose"]} diagnosis */
export function ownMember({ header, members }) {
  return members?.find(({ id }) => id === header?.member_id);
}
