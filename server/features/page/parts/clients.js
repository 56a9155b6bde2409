// The clients of this member.

import { numberOf } from "../lib/api.js";
import { visible } from "../lib/bytes.js";
import { html } from "../lib/dom.js";
import { count, duration, plural, rate, size } from "../lib/format.js";
import { query } from "../lib/resources.js";
import { currentRoute } from "../lib/route.js";
import { badge, card, choice, loaded, meter, table } from "./card.js";

/** @import { ClientName, Int } from "../lib/messages.js" */

const REFRESH_MS = 2000;
const ROWS = 20;
/** @type {[string, string][]} */
const ORDERS = [
  ["", "Requests"],
  ["bytes", "Bytes"],
  ["time", "Time"],
  ["watchers", "Watchers"],
  ["lag", "Lag"],
];
const HEADINGS = [
  "Client",
  "Share of requests",
  "#Requests",
  "#Errors",
  "#Received",
  "#Sent",
  "#Time per second",
  "#Connections",
  "#Watchers",
  "#Watch lag",
];

/** @param {ClientName} name */
export function clientName({ address = "", user }) {
  return visible(user ? `${user} at ${address}` : address);
}

export function clients() {
  const [order] = ORDERS.find(([name]) => name === currentRoute().parameters.order) ?? ORDERS[0];
  const found = query("clients", { order: (order || "requests").toUpperCase(), limit: ROWS }, REFRESH_MS);
  const note = found.data && `${plural(numberOf(found.data.client_count), "client")} of this member, on all keys`;
  const head = { id: "clients", title: "Clients", note, tools: choice("order", order, ORDERS) };
  return card(
    head,
    loaded(found, ({ clients = [], all, recent_ms }) => {
      const perSecond = (/** @type {Int | undefined} */ sum) =>
        (1000 * numberOf(sum)) / Math.max(1, numberOf(recent_ms));
      return table(
        HEADINGS,
        clients.map(({ name = {}, recent = {}, connections, watchers, watch_lag_revisions }) => [
          html("span.key", {}, clientName(name)),
          meter(numberOf(recent.requests) / Math.max(1, numberOf(all?.recent?.requests))),
          `${rate(perSecond(recent.requests))}/s`,
          recent.errors ? badge(`${rate(perSecond(recent.errors))}/s`, "warning") : "0",
          `${size(perSecond(recent.received_bytes))}/s`,
          `${size(perSecond(recent.sent_bytes))}/s`,
          duration(perSecond(recent.time_us)),
          count(numberOf(connections)),
          count(numberOf(watchers)),
          watch_lag_revisions ? badge(plural(numberOf(watch_lag_revisions), "revision"), "warning") : "0",
        ]),
      );
    }),
  );
}
