// Commands for the visitor to paste into a shell.

import { hex, toText, visible } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */

/** One word for bash or zsh. @param {Bytes} bytes */
function quote(bytes) {
  if (/^[\w/.:,@+-]+$/.test(bytes)) return bytes;
  const text = toText(bytes);
  if (text !== undefined && visible(text) === text) return `'${text.replaceAll("'", "'\\''")}'`;
  return `$'${bytes.replace(/[^\w/.-]/g, (byte) => `\\x${hex(byte)}`)}'`;
}

/**
 * The command that takes one key, or the keys below a prefix, back to a revision. `undefined` if the path has a zero
 * byte, which no argument can hold.
 * @param {Bytes} path @param {"key" | "prefix"} scope @param {number} revision
 */
export function undoCommand(path, scope, revision) {
  if (path.includes("\0")) return undefined;
  const [word, flags] = [quote(path), `${scope === "key" ? "--exact " : ""}--to-revision ${revision}`];
  return path.startsWith("-") ? `gravenctl undo ${flags} -- ${word}` : `gravenctl undo ${word} ${flags}`;
}
