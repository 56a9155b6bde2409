// Kubernetes' objects. The server of the page decodes them, with the decoder of `gravenctl get --decode`.

import { call } from "./api.js";

/** @import { Bytes } from "./bytes.js" */
/** @import { Responses } from "./messages.js" */
/** @typedef {Responses["decode"] & {bytes: Bytes}} Value */

/**
 * A value with its type, name and YAML, if it has them. If the call fails, the bytes can still be shown.
 * @param {Bytes} bytes @param {AbortSignal} [signal] @returns {Promise<Value>}
 */
export async function decoded(bytes, signal) {
  if (!bytes.startsWith("k8s") && !bytes.includes('"apiVersion"')) return { bytes };
  const object = await call("decode", { value: btoa(bytes) }, signal).catch(({ message }) => ({ error: message }));
  return { ...object, bytes };
}

/** Whether the key is below the API server's default prefix. @param {Bytes} key */
export function isObjectKey(key) {
  return key.startsWith("/registry/");
}

/** Whether Kubernetes is deleting the object. @param {Value | undefined} value */
export function isTerminating(value) {
  return /^ {2}deletionTimestamp: (?!null$)/m.test(value?.yaml ?? "");
}
