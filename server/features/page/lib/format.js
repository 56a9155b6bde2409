// Numbers, sizes and times as the page shows them.

/** @param {number} value */
function threeDigits(value) {
  return value.toFixed(value >= 99.95 || value === 0 ? 0 : value >= 9.995 ? 1 : 2);
}

/** @param {number} value @param {string[]} units */
function scaled(value, units) {
  let at = 0;
  for (; value >= 999.5 && at < units.length - 1; at++) value /= 1000;
  return `${at === 0 ? Math.round(value) : threeDigits(value)}${units[at]}`;
}

/** @param {number} value */
export const integer = (value) => Math.round(value).toLocaleString("en-US");

/** @param {number} value */
export const count = (value) => (value < 100_000 ? integer(value) : scaled(value, ["", "k", "M", "G", "T"]));

/** @param {number} value */
export const rate = (value) => (value > 0 && value < 9.95 ? Math.max(0.1, value).toFixed(1) : count(value));

/** In the units of gravenctl, which findings have too. @param {number} value */
export const size = (value) => scaled(value, [" B", " kB", " MB", " GB", " TB"]);

/** @param {number} microseconds */
export const duration = (microseconds) => scaled(microseconds, [" \u00b5s", " ms", " s"]);

/** @param {number} share */
export const percent = (share) => `${(100 * share).toFixed(share > 0 && share < 0.0995 ? 1 : 0)} %`;

/** @param {number} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} seconds */
export function span(seconds) {
  if (seconds < 100) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** The local time, with the date unless that is today. @param {number} unixMilliseconds */
export function clock(unixMilliseconds) {
  const time = new Date(unixMilliseconds);
  // The Swedish format is ISO 8601.
  return time.toDateString() === new Date().toDateString() ? time.toLocaleTimeString("sv") : time.toLocaleString("sv");
}

/** @param {number} from @param {number} to */
export const clockRange = (from, to) => [...new Set([clock(from), clock(to)])].join(" \u2013 ");

/** The zone of {@link clock}, such as `UTC+02:00`. The evidence of findings names its own, which is UTC. */
export function timeZone() {
  const minutes = -new Date().getTimezoneOffset();
  const offset = new Date(60_000 * Math.abs(minutes)).toISOString().slice(11, 16);
  return minutes === 0 ? "UTC" : `UTC${minutes > 0 ? "+" : "-"}${offset}`;
}

/** An id of a member, cluster or lease, as gravenctl prints it. @param {string | undefined} decimal */
export const id = (decimal) => BigInt.asUintN(64, BigInt(decimal ?? 0)).toString(16);
