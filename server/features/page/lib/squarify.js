// The layout of a treemap, by the squarified algorithm of Bruls, Huizing and van Wijk.

/** @typedef {{x: number, y: number, width: number, height: number}} Box */

/** Divides `box` by `weights`, which are positive and descend. @param {number[]} weights @param {Box} box */
export function squarify(weights, box) {
  const sum = (/** @type {number[]} */ values) => values.reduce((total, value) => total + value, 0);
  const scale = (box.width * box.height) / sum(weights);
  const areas = weights.map((weight) => weight * scale);
  /** @type {Box[]} */
  const boxes = [];
  let { x, y, width, height } = box;
  while (boxes.length < areas.length) {
    const side = Math.min(width, height);
    const row = (/** @type {number} */ length) => areas.slice(boxes.length, boxes.length + length);
    const worstRatio = (/** @type {number[]} */ cells) => {
      const square = (sum(cells) / side) ** 2;
      return Math.max(cells[0] / square, square / cells[cells.length - 1]);
    };
    let length = 1;
    while (boxes.length + length < areas.length && worstRatio(row(length + 1)) <= worstRatio(row(length))) length++;
    const cells = row(length);
    const thickness = sum(cells) / side;
    const isColumn = width >= height;
    let along = 0;
    for (const area of cells) {
      const extent = area / thickness;
      boxes.push(
        isColumn
          ? { x, y: y + along, width: thickness, height: extent }
          : { x: x + along, y, width: extent, height: thickness },
      );
      along += extent;
    }
    if (isColumn) [x, width] = [x + thickness, width - thickness];
    else [y, height] = [y + thickness, height - thickness];
  }
  return boxes;
}
