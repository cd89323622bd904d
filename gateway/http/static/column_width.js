// Sizes a table column for its content. The browser cannot, because each row of a VirtualTable is a separate grid.

const MIN_PX = 48, MAX_PX = 400, SLACK_PX = 6;
const canvas = document.createElement("canvas").getContext("2d");

/** Return a grid track that fits the heading and, up to `maxPx`, the texts of some cells. */
export function fitColumn(heading, texts, maxPx = MAX_PX) {
  const { fontSize, fontFamily } = getComputedStyle(document.body);
  canvas.font = `${fontSize} ${fontFamily}`;
  // Tables show all digits with the width of a zero.
  const measure = (text) => canvas.measureText(text.slice(0, maxPx).replace(/\d/g, "0")).width;
  const width = Math.ceil(Math.max(MIN_PX, measure(heading), Math.min(maxPx, Math.max(...texts.map(measure))))) + SLACK_PX;
  return `minmax(${width}px, ${width}fr)`;
}
