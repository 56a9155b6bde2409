// Who fills and loads the cluster, below one prefix.

import { html } from "../lib/dom.js";
import { currentRoute, link } from "../lib/route.js";
import { breadcrumbs } from "../parts/card.js";
import { clients } from "../parts/clients.js";
import { heatMap } from "../parts/heat-map.js";
import { limits } from "../parts/limits.js";
import { slowRequests } from "../parts/slow-requests.js";
import { spaceMap, spaceTable } from "../parts/space-map.js";

export function usageView() {
  const { prefix = "" } = currentRoute().parameters;
  return [
    html(
      "div.title",
      {},
      breadcrumbs("usage", prefix),
      html("a.button", { href: link("keys", { prefix }) }, "Show keys"),
    ),
    html("div.columns", {}, spaceMap(prefix), spaceTable(prefix)),
    heatMap(prefix, "full"),
    clients(),
    limits(),
    slowRequests(),
  ];
}
