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
 * The command that takes the keys below `prefix` back to a revision. `undefined` if the prefix has a zero byte, which
 * no argument can hold.
 * @param {Bytes} prefix @param {number} revision
 */
export function undoCommand(prefix, revision) {
  if (prefix.includes("\0")) return undefined;
  const [word, target] = [quote(prefix), `--to-revision ${revision}`];
  return prefix.startsWith("-") ? `gravenctl undo ${target} -- ${word}` : `gravenctl undo ${word} ${target}`;
}
