/** Computes the layout of a squarified treemap. */

/** @typedef {{left: number, top: number, width: number, height: number}} Box */

/**
 * Divides a rectangle into one box for each amount, with a proportional area. The boxes are placed in strips along the
 * shorter side of the free space. A strip grows for as long as that makes its boxes more like squares.
 * @param {number[]} amounts Positive numbers. The result looks best if the largest is first.
 * @param {number} width
 * @param {number} height
 * @returns {Box[]}
 */
export function squarify(amounts, width, height) {
  const scale = (width * height) / sum(amounts);
  const areas = amounts.map((amount) => amount * scale);
  const boxes = [];
  let [left, top] = [0, 0];
  while (areas.length > 0) {
    const isColumn = width - left >= height - top;
    const side = isColumn ? height - top : width - left;
    const strip = areas.splice(0, 1);
    while (areas.length > 0 && worstRatio([...strip, areas[0]], side) <= worstRatio(strip, side)) {
      strip.push(...areas.splice(0, 1));
    }
    const thickness = sum(strip) / side;
    let offset = 0;
    for (const area of strip) {
      const length = area / thickness;
      if (isColumn) boxes.push({ left, top: top + offset, width: thickness, height: length });
      else boxes.push({ left: left + offset, top, width: length, height: thickness });
      offset += length;
    }
    if (isColumn) left += thickness;
    else top += thickness;
  }
  return boxes;
}

/**
 * Returns the highest aspect ratio among the boxes of a strip.
 * @param {number[]} areas
 * @param {number} side The length of the strip.
 */
function worstRatio(areas, side) {
  const square = (sum(areas) / side) ** 2;
  return Math.max(Math.max(...areas) / square, square / Math.min(...areas));
}

/** @param {number[]} numbers */
function sum(numbers) {
  return numbers.reduce((total, number) => total + number, 0);
}
