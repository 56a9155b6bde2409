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

/** The name of the namespace, if this is the key of one. @param {Bytes} key */
export function namespaceAt(key) {
  return /^\/registry\/namespaces\/([a-z\d][a-z\d-]*)$/.exec(key)?.[1];
}
