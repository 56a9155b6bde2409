// What the page shows is in the fragment of its URL, so that a link leads to the same screen:
// `#/keys?key=/registry/pods/default/web&revision=7`. The fragment holds no token, and never reveals a secret.

import { hex } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */
/** @typedef {Record<string, Bytes | number | undefined>} Parameters */
/** @typedef {{view: string, parameters: Record<string, Bytes | undefined>}} Route */

/** @returns {Route} */
export function currentRoute() {
  const [, view, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? ["", "", ""];
  const decode = (/** @type {string} */ text) =>
    text.replace(/%([\da-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  const pairs = [...query.matchAll(/([^&=]+)=([^&]*)/g)].map(([, name, value]) => [name, decode(value)]);
  return { view: view || "cluster", parameters: Object.fromEntries(pairs) };
}

/** @param {string} view @param {Parameters} [parameters] */
export function link(view, parameters = {}) {
  const pairs = Object.entries(parameters)
    .filter(([, value]) => value !== undefined && value !== "")
    .map(([name, value]) => `${name}=${String(value).replace(/[^\w/.:~-]/g, (byte) => `%${hex(byte)}`)}`);
  return `#/${view}${pairs.length > 0 ? "?" : ""}${pairs.join("&")}`;
}

/** A link to the current screen with some parameters changed. @param {Parameters} changed */
export function linkWith(changed) {
  const { view, parameters } = currentRoute();
  return link(view, { ...parameters, ...changed });
}

/** A parameter that names a revision, or 0. @param {string | undefined} parameter */
export function revisionIn(parameter) {
  return /^\d{1,15}$/.test(parameter ?? "") ? Number(parameter) : 0;
}
