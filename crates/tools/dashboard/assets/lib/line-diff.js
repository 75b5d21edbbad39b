// Compares two texts line by line.

/**
 * `index` is the line's position in its own text: the old one for `-`, and otherwise the new one.
 * @typedef {{mark: ' ' | '-' | '+', index: number}} Step
 */

/** Beyond this size of the comparison's table, the changed part is reported as replaced. */
const MAX_CELLS = 4_000_000;

/**
 * The steps that turn one list of lines into another, keeping their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 */
export function diffLines(before, after) {
  let [start, oldEnd, newEnd] = [0, before.length, after.length];
  while (start < oldEnd && start < newEnd && before[start] === after[start]) start++;
  while (start < oldEnd && start < newEnd && before[oldEnd - 1] === after[newEnd - 1])
    [oldEnd, newEnd] = [oldEnd - 1, newEnd - 1];

  const width = newEnd - start + 1;
  const size = (oldEnd - start + 1) * width;
  const lengths = size <= MAX_CELLS ? new Uint16Array(size) : undefined;
  /** @type {(i: number, j: number) => number} */
  const common = (i, j) => lengths?.[(i - start) * width + j - start] ?? 0;
  for (let i = oldEnd - 1; lengths && i >= start; i--) {
    for (let j = newEnd - 1; j >= start; j--) {
      lengths[(i - start) * width + j - start] =
        before[i] === after[j] ? common(i + 1, j + 1) + 1 : Math.max(common(i + 1, j), common(i, j + 1));
    }
  }

  /** @type {Step[]} */
  const steps = [];
  for (let [i, j] = [0, 0]; i < before.length || j < after.length;) {
    const isInside = j >= start && (i < oldEnd || j < newEnd);
    if (!isInside || (i < oldEnd && j < newEnd && before[i] === after[j])) {
      steps.push({ mark: ' ', index: j });
      [i, j] = [i + 1, j + 1];
    } else if (i < oldEnd && (j === newEnd || common(i + 1, j) >= common(i, j + 1)))
      steps.push({ mark: '-', index: i++ });
    else steps.push({ mark: '+', index: j++ });
  }
  return steps;
}
