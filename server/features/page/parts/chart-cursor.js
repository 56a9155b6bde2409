// The time under the pointer or the arrow keys, which all charts share, and the range that is being selected.

import { zoomLink } from "../lib/period.js";
import { redraw } from "../lib/resources.js";

/** @import { Attributes } from "../lib/dom.js" */
/** @import { TimeAxis } from "./line-chart.js" */

/** A shorter move is a click. */
const MIN_DRAG_PIXELS = 5;

/** A selection reaches from `anchor` to `time`. @type {{chart: string, time: number, anchor?: number} | undefined} */
export let cursor;
let pressedX = 0;

/** @param {typeof cursor} [next] */
function setCursor(next) {
  if (JSON.stringify(next) !== JSON.stringify(cursor)) redraw();
  cursor = next;
}

function zoomToSelection() {
  if (!cursor?.anchor || cursor.anchor === cursor.time) return;
  location.assign(zoomLink({ from: Math.min(cursor.anchor, cursor.time), to: Math.max(cursor.anchor, cursor.time) }));
}

addEventListener("hashchange", () => setCursor());

/** @param {string} chart @param {TimeAxis} axis @returns {Attributes} */
export function cursorHandlers(chart, { from, to, times }) {
  const nearest = (/** @type {number} */ time) =>
    times.reduce((best, other) => (Math.abs(other - time) < Math.abs(best - time) ? other : best), Infinity);
  const timeAt = (/** @type {PointerEvent} */ { clientX, currentTarget }) => {
    const { left, width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
    return nearest(from + ((to - from) * (clientX - left)) / width);
  };
  return {
    onpointerdown(event) {
      if (event.button !== 0) return;
      /** @type {Element} */ (event.currentTarget).setPointerCapture(event.pointerId);
      pressedX = event.clientX;
      setCursor({ chart, time: timeAt(event), anchor: timeAt(event) });
    },
    onpointermove: (event) => setCursor({ chart, time: timeAt(event), anchor: event.buttons && cursor?.anchor }),
    onpointerup(event) {
      if (Math.abs(event.clientX - pressedX) >= MIN_DRAG_PIXELS) zoomToSelection();
      setCursor({ chart, time: timeAt(event) });
    },
    // The values stay after a tap.
    onpointerleave: (event) => (event.pointerType !== "touch" || cursor?.anchor) && setCursor(),
    onblur: () => cursor?.chart === chart && setCursor(),
    onkeydown(event) {
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      const at = times.indexOf(nearest(cursor?.time ?? to));
      const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: times.length - 1 }[event.key];
      const anchor = event.shiftKey ? cursor?.anchor || times[at] : undefined;
      if (next !== undefined) setCursor({ chart, time: times[next] ?? times[at], anchor });
      else if (event.key === "Enter") zoomToSelection();
      else if (event.key === "Escape") setCursor();
      else return;
      event.preventDefault();
    },
  };
}
