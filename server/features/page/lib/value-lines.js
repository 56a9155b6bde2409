// A value as lines of YAML, JSON, text or hex.

import { hex, isText, show, toText, visible } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */
/** @import { Value } from "./kubernetes.js" */
/** @typedef {"yaml" | "full-yaml" | "json" | "text" | "hex"} Form */

const HEX_LINE_BYTES = 16;
const MAX_INDENT = 40;
export const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** The value as JSON text, if it has such a form. @param {Bytes} value */
function jsonOf(value) {
  const text = toText(value) ?? "";
  try {
    JSON.parse(text);
    return text;
  } catch {
    return undefined;
  }
}

/** The forms that the value has, the best first. @param {Value} value */
export function formsOf({ bytes, yaml, full_yaml }) {
  /** @type {Form[]} */
  const forms = isText(bytes) ? ["text", "hex"] : ["hex", "text"];
  if (jsonOf(bytes) !== undefined) forms.unshift("json");
  if (full_yaml) forms.unshift("full-yaml");
  if (yaml) forms.unshift("yaml");
  return forms;
}

/** A value that lacks the form is shown as text. @param {Value} value @param {Form} form */
export function linesOf({ bytes, yaml, full_yaml }, form) {
  if (bytes === "") return [];
  const object = form === "yaml" ? yaml : form === "full-yaml" && (full_yaml ?? yaml);
  if (object) return visible(object, "\n").split("\n").slice(0, -1);
  const json = form === "json" ? jsonOf(bytes) : undefined;
  if (json !== undefined) return indented(json);
  return form === "hex" ? hexDump(bytes) : show(bytes, "\n\t").split("\n");
}

/** Only white space changes, so large numbers and repeated names stay as they are stored. @param {string} json */
function indented(json) {
  const tokens = json.match(JSON_TOKEN) ?? [];
  const lines = [""];
  let depth = 0;
  const opens = (/** @type {string} */ token) => token === "{" || token === "[";
  tokens.forEach((token, at) => {
    const closes = token === "}" || token === "]";
    if (closes) depth--;
    const breaks = closes ? !opens(tokens[at - 1]) : opens(tokens[at - 1]) || tokens[at - 1] === ",";
    if (breaks) lines.push("  ".repeat(Math.min(depth, MAX_INDENT)));
    lines[lines.length - 1] += token === ":" ? ": " : visible(token);
    if (opens(token)) depth++;
  });
  return lines;
}

/** @param {Bytes} value */
function hexDump(value) {
  return Array.from({ length: Math.ceil(value.length / HEX_LINE_BYTES) }, (_, line) => {
    const offset = line * HEX_LINE_BYTES;
    const bytes = value.slice(offset, offset + HEX_LINE_BYTES);
    const digits = Array.from(bytes, hex)
      .join(" ")
      .padEnd(3 * HEX_LINE_BYTES);
    return `${offset.toString(16).padStart(8, "0")}  ${digits} ${bytes.replace(/[^ -~]/g, ".")}`;
  });
}
