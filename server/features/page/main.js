// Draws the screen that the URL names, and handles the keys that work everywhere.

import { html, update } from "./lib/dom.js";
import { needsLogin, redraw, startDrawing } from "./lib/resources.js";
import { currentRoute, link } from "./lib/route.js";
import { applyTheme, switchTheme, topBar } from "./parts/top-bar.js";
import { clusterView } from "./views/cluster.js";
import { keysView } from "./views/keys.js";
import { askForLogin, isLoginOpen, loginView } from "./views/login.js";
import { usageView } from "./views/usage.js";

const VIEWS = [
  { name: "cluster", title: "Cluster", draw: clusterView },
  { name: "keys", title: "Keys", draw: keysView },
  { name: "usage", title: "Usage", draw: usageView },
];

function focusedItem() {
  return document.activeElement?.getAttribute("data-item");
}

function draw() {
  if (needsLogin()) askForLogin();
  const view = VIEWS.find(({ name }) => name === currentRoute().view) ?? VIEWS[0];
  const item = focusedItem();
  const screen = isLoginOpen() ? loginView() : view.draw();
  update(document.body, topBar(VIEWS, view.name), html("main.stack", { id: `${view.name}-view` }, screen));
  document.title = `${view.title} \u00b7 Graven`;
  // The focus follows its item when new rows appear above it.
  if (item && focusedItem() !== item) {
    const moved = document.querySelector(`[data-item="${CSS.escape(item)}"]`);
    if (moved instanceof HTMLElement) moved.focus({ preventScroll: true });
  }
}

/** @param {KeyboardEvent} event */
function handleShortcut(event) {
  if (event.target instanceof HTMLInputElement) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const view = VIEWS[Number(event.key) - 1];
  if (view) location.assign(link(view.name));
  else if (event.key === "/") document.getElementById("search")?.focus();
  else if (event.key === "k") document.getElementById("tree")?.focus();
  else if (event.key === "t") switchTheme();
  else return;
  event.preventDefault();
}

applyTheme();
addEventListener("hashchange", redraw);
addEventListener("keydown", handleShortcut);
startDrawing(draw);
