// The limits of the cluster, with what is used and what was rejected.

import { bytesOf, numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { count, size, span } from "../lib/format.js";
import { query } from "../lib/resources.js";
import { link } from "../lib/route.js";
import { badge, card, empty, keyName, loaded, meter, table } from "./card.js";

/** @import { LimitExpiry, LimitStatus } from "../lib/messages.js" */

const REFRESH_MS = 2000;
const ROWS = 50;
const MEASURES = {
  WRITES: { name: "Writes/s", format: count },
  WRITE_BYTES: { name: "Written/s", format: size },
  READ_BYTES: { name: "Read/s", format: size },
  BYTES: { name: "Live bytes", format: size },
  KEYS: { name: "Keys", format: count },
};

/** One row for each bound. @param {LimitStatus} limit @param {LimitExpiry[]} expiries */
function rowsOf({ id, description = "", usage = [] }, expiries) {
  return usage.map(({ bound, used, child, rejected }) => {
    const { name, format } = MEASURES[bound?.measure ?? "WRITES"];
    const share = Math.min(1, numberOf(used) / Math.max(1, numberOf(bound?.max)));
    const expiry = expiries.find((one) => one.id === id && one.bound?.measure === bound?.measure);
    const cells = [
      html("span.key", { title: visible(description) }, visible(description)),
      name,
      format(numberOf(bound?.max)),
      format(numberOf(used)),
      meter(share),
      child && keyName(bytesOf(child), link("keys", { prefix: bytesOf(child) })),
      rejected ? badge(count(numberOf(rejected)), "warning") : "0",
      expiry ? `in ${span(numberOf(expiry.remaining_seconds))}` : "never",
      html("code", {}, id),
    ];
    return { cells, rank: share + (rejected ? 1 : 0) };
  });
}

export function limits() {
  const found = query("limits", {}, REFRESH_MS);
  const expiries = found.data?.limits && query("limit-expiries", {}, REFRESH_MS).data?.expiries;
  const rows = (found.data?.limits ?? [])
    .flatMap((limit) => rowsOf(limit, expiries ?? []))
    .sort((one, other) => other.rank - one.rank);
  const note = rows.length > ROWS ? `the ${ROWS} most used of ${count(rows.length)} bounds` : "for the whole cluster";
  return card(
    { id: "limits", title: "Limits", note },
    loaded(found, () => {
      if (rows.length === 0) return empty("No limit is set. Add one with gravenctl limit set.");
      return table(
        ["Target", "Measure", "#Limit", "#Used", "Share", "Most by", "#Rejected", "Expires", "ID"],
        rows.slice(0, ROWS).map((row) => row.cells),
      );
    }),
  );
}
