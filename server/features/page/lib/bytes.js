// Keys and values are bytes. The page keeps them in strings with one character for each byte, as `atob` returns them.

/** @typedef {string} Bytes */

const STRICT = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** One UTF-8 sequence of several bytes, or any other byte above ASCII. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
/** Characters that cannot be seen, or that change the direction of the text around them. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @param {string} text @returns {Bytes} */
export function fromText(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

/** The text, or `undefined` if the bytes are not UTF-8. @param {Bytes} bytes */
export function toText(bytes) {
  try {
    return STRICT.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return undefined;
  }
}

/** Two hexadecimal digits. @param {Bytes} byte */
export function hex(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, "0");
}

/** @param {Bytes} bytes */
function escaped(bytes) {
  return Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");
}

/** Text with its invisible characters as `\xNN`, except those in `kept`. @param {string} text */
export function visible(text, kept = "") {
  return text.replace(INVISIBLE, (character) => (kept.includes(character) ? character : escaped(fromText(character))));
}

/** Bytes as text. Invalid UTF-8 and invisible characters appear as `\xNN`. @param {Bytes} bytes */
export function show(bytes, kept = "") {
  return visible(
    bytes.replace(SEQUENCE, (sequence) => toText(sequence) ?? escaped(sequence)),
    kept,
  );
}

/** Whether the bytes are UTF-8 without control characters other than white space. @param {Bytes} bytes */
export function isText(bytes) {
  const text = toText(bytes);
  return text !== undefined && !/[^\P{Cc}\n\r\t]/u.test(text);
}

/** The prefixes of `key` that end in a slash, shortest first. @param {Bytes} key @returns {Bytes[]} */
export function folders(key) {
  return [...key.matchAll(/\//g)].map((slash) => key.slice(0, slash.index + 1));
}
