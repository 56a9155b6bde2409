// The data behind the screen. A view is a function that asks for its data each time the page is drawn. What it asks for
// is loaded and kept fresh, and the page is drawn again when data arrives. What no view asks for any more is dropped.

import { CallError, call } from "./api.js";

/** @import { Responses } from "./messages.js" */
/** @template T @typedef {{data?: T, loadedAt?: number, error?: CallError}} Resource */
/** @typedef {Resource<unknown> & {kind: unknown, abort: AbortController, isUsed: boolean, group?: string}} Entry */

/** @type {Map<string, Entry>} */
const entries = new Map();
const RETRY_MS = 3000;

let draw = () => {};
let isScheduled = false;

/** @param {() => void} drawPage */
export function startDrawing(drawPage) {
  draw = drawPage;
  redraw();
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    entries.forEach((entry) => (entry.isUsed = false));
    draw();
    drop((entry) => !entry.isUsed);
  });
}

/** Forgets all data, or that of one kind. @param {string} [kind] The first part of an identity. */
export function reload(kind) {
  drop((entry) => !kind || entry.kind === kind);
  redraw();
}

/** Whether the member has rejected a call because it does not know the visitor. */
export function needsLogin() {
  return [...entries.values()].some(({ error }) => error?.needsLogin);
}

/** @param {(entry: Entry) => boolean} isObsolete */
function drop(isObsolete) {
  for (const [name, entry] of entries) {
    if (!isObsolete(entry)) continue;
    entry.abort.abort();
    entries.delete(name);
  }
}

/**
 * @template T
 * @param {unknown[]} identity Everything that `load` depends on.
 * @param {(signal: AbortSignal, previous: T | undefined) => Promise<T>} load
 * @param {number} [everyMs] The pause between two loads. Without it, the data is loaded once.
 * @param {string} [group] Until its first load has ended, it has the data of the previous resource of this group.
 * @returns {Resource<T>}
 */
export function resource(identity, load, everyMs, group) {
  const name = JSON.stringify(identity);
  let entry = entries.get(name);
  if (!entry) {
    const { data, loadedAt } = [...entries.values()].find((other) => group && other.group === group) ?? {};
    entry = { kind: identity[0], abort: new AbortController(), isUsed: true, group, data, loadedAt };
    entries.set(name, entry);
    keepFresh(/** @type {Resource<T>} */ (entry), entry.abort.signal, load, everyMs);
  }
  entry.isUsed = true;
  return /** @type {Resource<T>} */ (entry);
}

/**
 * @template {keyof Responses} Name
 * @param {Name} name @param {object} request @param {number} [everyMs] @returns {Resource<Responses[Name]>}
 */
export function query(name, request, everyMs) {
  return resource([name, request], (signal) => call(name, request, signal), everyMs);
}

/**
 * @template T
 * @param {Resource<T>} entry @param {AbortSignal} signal
 * @param {(signal: AbortSignal, previous: T | undefined) => Promise<T>} load @param {number} [everyMs]
 */
async function keepFresh(entry, signal, load, everyMs) {
  while (!signal.aborted) {
    try {
      entry.data = await load(signal, entry.data);
      entry.loadedAt = Date.now();
      entry.error = undefined;
    } catch (error) {
      entry.error = error instanceof CallError ? error : new CallError(String(error));
      if (entry.error.isDenied) entry.data = undefined;
    }
    if (!signal.aborted) redraw();
    const pause = entry.error ? Math.max(everyMs ?? 0, RETRY_MS) : everyMs;
    // The member logs each denial.
    if (pause === undefined || entry.error?.isDenied) return;
    // A hidden tab gets no animation frames, so it stops loading the member.
    await new Promise((resume) => setTimeout(() => requestAnimationFrame(resume), pause));
  }
}
