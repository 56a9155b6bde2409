// The tree of keys, and beside it a key, a prefix or the results of a search.

import { html } from "../lib/dom.js";
import { currentRoute } from "../lib/route.js";
import { keyPanel } from "../parts/key-panel.js";
import { keyTree } from "../parts/key-tree.js";
import { prefixPanel } from "../parts/prefix-panel.js";
import { searchPanel } from "../parts/search-panel.js";

export function keysView() {
  const { key, prefix = "", search } = currentRoute().parameters;
  const tree = keyTree();
  const panel = search ? searchPanel(prefix, search) : key ? keyPanel(key) : prefixPanel(prefix);
  return html("div.columns.with-tree", {}, tree, html("div.stack", {}, panel));
}
