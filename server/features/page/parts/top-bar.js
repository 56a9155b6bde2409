// The bar above every screen: the views, the search, the cluster's health, the theme and the visitor.

import { logOut, session } from "../lib/api.js";
import { fromText, show, visible } from "../lib/bytes.js";
import { html, submitted } from "../lib/dom.js";
import { health, ownMember } from "../lib/health.js";
import { reload } from "../lib/resources.js";
import { currentRoute, link } from "../lib/route.js";
import { isLoginOpen } from "../views/login.js";
import { badge } from "./card.js";
import { titleOf, toneOf } from "./findings.js";
import { memberName } from "./members.js";

const THEME = "graven-theme";

export function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(THEME) ?? "";
}

/** Switching back to the system's theme lets the page follow the system again. */
export function switchTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  localStorage.setItem(THEME, localStorage.getItem(THEME) === other ? "" : other);
  applyTheme();
}

/** A new page holds nothing of what this visitor has seen. */
function leave() {
  logOut();
  location.reload();
}

function status() {
  const { data, error } = health();
  if (error) return badge("No response", "critical");
  if (!data) return undefined;
  const { findings = [], members = [] } = data;
  // Notes alone leave the cluster healthy.
  const [worst, ...others] = findings.filter(({ severity }) => severity);
  const silent = members.filter(({ error }) => error);
  const who = silent.length === 1 ? memberName(silent[0]) : `${silent.length} of ${members.length}`;
  const own = ownMember(data);
  return [
    html("span.note", {}, own && memberName(own)),
    worst && badge([titleOf(worst), others.length > 0 && ` +${others.length}`], toneOf(worst)),
    silent.length > 0 ? badge(`${who} not responding`, "critical") : worst ? undefined : badge("Healthy", "good"),
  ];
}

function searchForm() {
  const { prefix, search = "", scope } = currentRoute().parameters;
  const onsubmit = submitted((field) => {
    location.assign(link("keys", { prefix, scope, search: fromText(field("search")) }));
    // The same search leaves the URL as it is.
    reload("search");
  });
  const label = prefix ? `Search below ${show(prefix)}` : "Search keys and values";
  const input = { id: "search", name: "search", value: show(search), placeholder: label, "aria-label": label };
  return html(
    "form",
    { role: "search", onsubmit },
    html("input", { ...input, autocomplete: "off", spellcheck: "false" }),
    html("kbd", {}, "/"),
  );
}

/** @param {{name: string, title: string}[]} views @param {string} current */
export function topBar(views, current) {
  const brand = html("a.brand", { href: link("cluster") }, html("img", { src: "icon.svg", alt: "" }), "Graven");
  if (isLoginOpen()) return html("header", { id: "top" }, brand);
  const tabs = views.map(({ name, title }, at) =>
    html("a", { href: link(name), "aria-current": name === current && "page", title: `Press ${at + 1}` }, title),
  );
  const user = session()?.user;
  return html(
    "header",
    { id: "top" },
    brand,
    html("nav", { "aria-label": "Views" }, tabs),
    searchForm(),
    html("a.beside", { id: "status", href: link("cluster") }, status()),
    html("button", {
      id: "theme",
      title: "Light or dark (press t)",
      "aria-label": "Light or dark",
      onclick: switchTheme,
    }),
    user && html("button", { id: "log-out", onclick: leave }, `Log out ${visible(user)}`),
  );
}
