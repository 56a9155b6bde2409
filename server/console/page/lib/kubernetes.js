// Recognizes the values that Kubernetes stores: JSON, protobuf in an envelope, or ciphertext.

import { hex, isText, show, toText, visible } from "./bytes.js";
import { bytesAt, fieldsOf } from "./protobuf.js";

/** @import { Bytes } from "./bytes.js" */
/** @typedef {{apiVersion: string, kind: string, name: string, namespace: string}} Identity */

/** It precedes a `runtime.Unknown`, which has the type in field 1 and the object in field 2. */
const PROTOBUF_MAGIC = "k8s\0";
const MAX_DEPTH = 24;
/** The fields of `ObjectMeta`, which is field 1 of every object. @type {Record<number, string>} */
const METADATA_FIELDS = {
  1: "name",
  2: "generateName",
  3: "namespace",
  4: "selfLink",
  5: "uid",
  6: "resourceVersion",
  7: "generation",
  8: "creationTimestamp",
  9: "deletionTimestamp",
  10: "deletionGracePeriodSeconds",
  11: "labels",
  12: "annotations",
  13: "ownerReferences",
  14: "finalizers",
  17: "managedFields",
};

/** The type and name of the object in a value, if it is one of Kubernetes. @param {Bytes} value */
export function identify(value) {
  if (value.startsWith(PROTOBUF_MAGIC)) {
    const at = (/** @type {number[]} */ ...path) => show(bytesAt(value.slice(PROTOBUF_MAGIC.length), ...path));
    const identity = { apiVersion: at(1, 1), kind: at(1, 2), name: at(2, 1, 1), namespace: at(2, 1, 3) };
    return identity.kind ? identity : undefined;
  }
  try {
    const { apiVersion, kind, metadata } = JSON.parse(toText(value) ?? "");
    const text = (/** @type {unknown} */ field) => (typeof field === "string" ? visible(field) : "");
    if (!text(apiVersion) || !text(kind)) return undefined;
    const [name, namespace] = [text(metadata?.name), text(metadata?.namespace)];
    return { apiVersion: text(apiVersion), kind: text(kind), name, namespace };
  } catch {
    return undefined;
  }
}

/** The provider that encrypted a value, if the API server did. @param {Bytes} value */
export function encryptedWith(value) {
  return /^k8s:enc:(\w+):/.exec(value)?.[1];
}

/**
 * An object in protobuf as JSON. The page has no schemas, so the fields outside the metadata have only numbers.
 * @param {Bytes} value
 */
export function protobufAsJson(value) {
  const identity = value.startsWith(PROTOBUF_MAGIC) && identify(value);
  if (!identity) return undefined;
  const object = bytesAt(value.slice(PROTOBUF_MAGIC.length), 2);
  const rest = members(object, 0, (number) => (number === 1 ? "metadata" : `#${number}`));
  return JSON.stringify({ apiVersion: identity.apiVersion, kind: identity.kind, ...rest });
}

/**
 * @param {Bytes} message @param {number} depth @param {(number: number) => string} nameOf
 * @returns {Record<string, unknown> | undefined}
 */
function members(message, depth, nameOf) {
  const fields = depth < MAX_DEPTH ? fieldsOf(message) : undefined;
  if (!fields) return undefined;
  // Kubernetes also writes the fields that are empty.
  const groups = Map.groupBy(
    fields.filter(({ value }) => value !== ""),
    ({ number }) => nameOf(number),
  );
  return Object.fromEntries(
    [...groups].map(([name, group]) => {
      const values = group.map(({ value }) => value);
      if (name === "labels" || name === "annotations") {
        return [name, Object.fromEntries(values.map((entry) => [1, 2].map((at) => show(bytesAt(String(entry), at)))))];
      }
      const converted = values.map((value) => convert(name, value, depth + 1));
      return [name, converted.length === 1 ? converted[0] : converted];
    }),
  );
}

/** @param {string} name @param {bigint | Bytes} value @param {number} depth */
function convert(name, value, depth) {
  if (typeof value === "bigint") return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
  if (name.endsWith("Timestamp")) {
    const time = new Date(1000 * Number(fieldsOf(value)?.[0]?.value));
    if (!Number.isNaN(time.getTime())) return time.toISOString().replace(".000", "");
  }
  // A message whose first field is a string begins with a line feed, and may well be all text.
  const nameOf = (/** @type {number} */ number) => (name === "metadata" && METADATA_FIELDS[number]) || `#${number}`;
  const nested = isText(value) && !value.startsWith("\n") ? undefined : members(value, depth, nameOf);
  return nested ?? (isText(value) ? toText(value) : `0x${Array.from(value, hex).join("")}`);
}
