// Reads protobuf messages without their schema.

/** @import { Bytes } from "./bytes.js" */
/** @typedef {{number: number, value: bigint | Bytes}} Field */

const WIRE_TYPES = { varint: 0, fixed64: 1, delimited: 2, fixed32: 5 };

/** The fields of a message, or `undefined` if the bytes are not one. @param {Bytes} bytes */
export function fieldsOf(bytes) {
  let at = 0;
  const varint = () => {
    for (let value = 0n, shift = 0n; at < bytes.length && shift < 70n; shift += 7n) {
      const byte = bytes.charCodeAt(at++);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return BigInt.asIntN(64, value);
    }
    return undefined;
  };
  const take = (/** @type {number} */ length) =>
    length >= 0 && at + length <= bytes.length ? bytes.slice(at, (at += length)) : undefined;
  const readers = {
    [WIRE_TYPES.varint]: varint,
    [WIRE_TYPES.fixed64]: () => take(8),
    [WIRE_TYPES.delimited]: () => take(Number(varint() ?? -1)),
    [WIRE_TYPES.fixed32]: () => take(4),
  };
  /** @type {Field[]} */
  const fields = [];
  while (at < bytes.length) {
    const tag = Number(varint() ?? 0);
    const value = tag >= 8 && tag < 2 ** 31 ? readers[tag & 7]?.() : undefined;
    if (value === undefined) return undefined;
    fields.push({ number: tag >> 3, value });
  }
  return fields;
}

/** The bytes at a path of field numbers; empty if there are none. @param {Bytes} bytes @param {number[]} path */
export function bytesAt(bytes, ...path) {
  return path.reduce((message, wanted) => {
    const value = fieldsOf(message)?.find(({ number }) => number === wanted)?.value;
    return typeof value === "string" ? value : "";
  }, bytes);
}
