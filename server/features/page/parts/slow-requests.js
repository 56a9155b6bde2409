// The recent slow requests of this member, and where their time went.

import { bytesOf, numberOf } from "../lib/api.js";
import { html } from "../lib/dom.js";
import { clock, duration, size } from "../lib/format.js";
import { query } from "../lib/resources.js";
import { link } from "../lib/route.js";
import { card, empty, keyName, loaded, table } from "./card.js";
import { clientName } from "./clients.js";

/** @import { SlowRequest } from "../lib/messages.js" */

const REFRESH_MS = 2000;
const ROWS = 20;
const PHASES = /** @type {const} */ (["queue", "sync", "apply", "send"]);

/** @param {SlowRequest} request */
function phases(request) {
  const times = PHASES.map((phase) => numberOf(request[`${phase}_us`]));
  const title = PHASES.map((phase, at) => `${phase} ${duration(times[at])}`).join(", ");
  const parts = times.map((time, at) => html(`span.color-${at}`, { style: { "flex-grow": String(time) } }));
  return html("span.meter", { title, role: "img", "aria-label": title }, parts);
}

export function slowRequests() {
  const found = query("slow-requests", { limit: ROWS }, REFRESH_MS);
  const note = found.data && `longer than ${duration(numberOf(found.data.threshold_us))} on this member`;
  const tools = PHASES.map((phase, at) => html(`span.legend.color-${at}`, {}, phase));
  return card(
    { id: "slow-requests", title: "Slow requests", note, tools },
    loaded(found, ({ requests }) => {
      if (!requests) return empty("No request was slow.");
      return table(
        ["Time", "Method", "Key", "Client", "#Response", "#Duration", "Phases"],
        requests.map((request) => [
          clock(numberOf(request.time_ms)),
          request.method,
          request.key && keyName(bytesOf(request.key), link("keys", { prefix: bytesOf(request.key) })),
          html("span.key", {}, clientName(request.client ?? {})),
          size(numberOf(request.response_bytes)),
          duration(numberOf(request.total_us)),
          phases(request),
        ]),
      );
    }),
  );
}
