// The differences between two texts, by lines.

/** @typedef {{kind: "same" | "removed" | "added" | "gap", text: string}} DiffLine */

/** Beyond this many pairs of lines, the part that differs counts as replaced whole. */
const MAX_PAIRS = 4_000_000;
const CONTEXT_LINES = 3;

/** The changed lines with a few around them. @param {string[]} before @param {string[]} after */
export function diff(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return withoutDistantLines([
    ...marked("same", before.slice(0, head)),
    ...align(before.slice(head, before.length - tail), after.slice(head, after.length - tail)),
    ...marked("same", before.slice(before.length - tail)),
  ]);
}

/** @param {DiffLine["kind"]} kind @param {string[]} lines @returns {DiffLine[]} */
function marked(kind, lines) {
  return lines.map((text) => ({ kind, text }));
}

/** Keeps the longest common subsequence. @param {string[]} before @param {string[]} after */
function align(before, after) {
  /** @type {DiffLine[]} */
  const lines = [];
  let [b, a] = [0, 0];
  if (before.length * after.length <= MAX_PAIRS) {
    const width = after.length + 1;
    const common = new Uint16Array((before.length + 1) * width);
    for (let row = before.length - 1; row >= 0; row--) {
      for (let column = after.length - 1; column >= 0; column--) {
        const at = row * width + column;
        const isEqual = before[row] === after[column];
        common[at] = isEqual ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
      }
    }
    while (b < before.length && a < after.length) {
      if (before[b] === after[a]) {
        lines.push({ kind: "same", text: before[b++] });
        a++;
      } else if (common[(b + 1) * width + a] >= common[b * width + a + 1]) {
        lines.push({ kind: "removed", text: before[b++] });
      } else {
        lines.push({ kind: "added", text: after[a++] });
      }
    }
  }
  return [...lines, ...marked("removed", before.slice(b)), ...marked("added", after.slice(a))];
}

/** @param {DiffLine[]} lines */
function withoutDistantLines(lines) {
  /** @type {DiffLine[]} */
  const kept = [];
  lines.forEach((line, at) => {
    const near = lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1);
    if (near.some(({ kind }) => kind !== "same")) kept.push(line);
    else if (kept.at(-1)?.kind !== "gap") kept.push({ kind: "gap", text: "\u22ef" });
  });
  return kept;
}
