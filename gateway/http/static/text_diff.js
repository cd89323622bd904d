// Line diff by longest common subsequence.

/** The largest table of the comparison. Beyond it, the differing middle is shown as removed and added in full. */
const CELLS_MAX = 4_000_000;

/** Compare two lists of lines. Each line of the result is {kind: "same", "removed" or "added", text}. */
export function diffLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let head = 0, tail = 0;
  while (head < shorter && before[head] === after[head]) head++;
  while (tail < shorter - head && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return [...mark("same", before.slice(0, head)), ...diffMiddle(before.slice(head, before.length - tail), after.slice(head, after.length - tail)), ...mark("same", before.slice(before.length - tail))];
}

const mark = (kind, lines) => lines.map((text) => ({ kind, text }));

function diffMiddle(before, after) {
  const width = after.length + 1, lines = [];
  let i = 0, j = 0;
  if ((before.length + 1) * width <= CELLS_MAX) {
    // common[a * width + b] is the length of the longest common subsequence of before[a:] and after[b:].
    const common = new Uint16Array((before.length + 1) * width);
    for (let a = before.length - 1; a >= 0; a--) {
      for (let b = after.length - 1; b >= 0; b--) {
        const cell = a * width + b;
        common[cell] = before[a] === after[b] ? common[cell + width + 1] + 1 : Math.max(common[cell + width], common[cell + 1]);
      }
    }
    while (i < before.length && j < after.length) {
      if (before[i] === after[j]) {
        lines.push({ kind: "same", text: before[i++] });
        j++;
      } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) lines.push({ kind: "removed", text: before[i++] });
      else lines.push({ kind: "added", text: after[j++] });
    }
  }
  return [...lines, ...mark("removed", before.slice(i)), ...mark("added", after.slice(j))];
}

/** Replace the unchanged lines that are more than `context` lines away from a change with {kind: "skipped", count}. */
export function foldUnchanged(lines, context) {
  const isNearChange = (index) => lines.slice(Math.max(0, index - context), index + context + 1).some((one) => one.kind !== "same");
  const folded = [];
  lines.forEach((line, index) => {
    if (isNearChange(index)) folded.push(line);
    else if (folded.at(-1)?.kind === "skipped") folded.at(-1).count++;
    else folded.push({ kind: "skipped", count: 1 });
  });
  return folded;
}
