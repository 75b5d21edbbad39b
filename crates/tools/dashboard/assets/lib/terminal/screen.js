// The cells of a terminal, its cursor, and the lines that have scrolled off its top.

import { PLAIN } from './style.js';

/** @import {Style} from './style.js' */

export const MAX_SCROLLBACK = 2000;
/** Further combining marks are dropped. */
const MAX_CELL_CHARS = 16;

const ZERO_WIDTH = /^[\p{Mn}\p{Me}\p{Cf}]/u;
const DOUBLE_WIDTH =
  /^(?!\p{Regional_Indicator})[\p{Emoji_Presentation}\u1100-\u115f\u2e80-\u303e\u3041-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff01-\uff60\uffe0-\uffe6\u{20000}-\u{3fffd}]/u;

let lastId = 0;

/** A line has no cells after the last one that was written. The right half of a wide character is an empty string. */
export class Line {
  id = ++lastId;
  /** Changes with the cells. */
  version = 0;
  /** Whether the text goes on in the next line, because it did not fit. */
  isWrapped = false;
  /** @type {string[]} */
  characters = [];
  /** @type {Style[]} */
  styles = [];

  /**
   * Replaces cells like `Array.splice`, and blanks what is left of a wide character that this cuts in half.
   * @param {number} start
   * @param {number} count
   * @param {string[]} characters
   * @param {Style} style
   */
  splice(start, count, characters, style) {
    this.version += 1;
    while (this.characters.length < start) this.#push(' ', PLAIN);
    if (start === this.characters.length) {
      for (const character of characters) this.#push(character, style);
      return;
    }
    for (const edge of [start, start + count])
      if (this.characters[edge] === '') this.characters.fill(' ', edge - 1, edge + 1);
    this.characters.splice(start, count, ...characters);
    this.styles.splice(start, count, ...characters.map(() => style));
  }

  /** @param {number} length */
  truncate(length) {
    if (this.characters.length > length) this.splice(length, Infinity, [], PLAIN);
  }

  /**
   * @param {string} character
   * @param {Style} style
   */
  #push(character, style) {
    this.characters.push(character);
    this.styles.push(style);
  }
}

export class Screen {
  /** @type {Line[]} */
  lines = [];
  /** @type {Line[]} */
  scrollback = [];
  x = 0;
  y = 0;
  /** The last column has been written, so the next character begins a new line. */
  isWrapPending = false;
  /** @type {Style} */
  style = PLAIN;
  /** The first and last line of the scroll region. */
  top = 0;
  bottom = 0;
  columns = 0;
  #maxScrollback;

  /**
   * @param {number} columns
   * @param {number} rows
   * @param {number} maxScrollback
   */
  constructor(columns, rows, maxScrollback) {
    this.#maxScrollback = maxScrollback;
    this.resize(columns, rows);
  }

  get rows() {
    return this.lines.length;
  }

  /**
   * Keeps the cursor's line on the screen. Lines are not wrapped anew, but keep the cells that no longer fit.
   * @param {number} columns
   * @param {number} rows
   */
  resize(columns, rows) {
    while (this.rows > rows && this.rows > this.y + 1) this.lines.pop();
    for (; this.rows > rows; this.y--) this.#remember(this.lines.splice(0, 1));
    for (; this.rows < rows && this.y === this.rows - 1 && this.scrollback.length > 0; this.y++) {
      this.lines.unshift(...this.scrollback.splice(-1));
    }
    while (this.rows < rows) this.lines.push(new Line());
    [this.columns, this.top, this.bottom] = [columns, 0, rows - 1];
    this.moveTo(this.x, this.y);
  }

  /**
   * @param {number} x
   * @param {number} y
   */
  moveTo(x, y) {
    this.x = Math.max(Math.min(x, this.columns - 1), 0);
    this.y = Math.max(Math.min(y, this.rows - 1), 0);
    this.isWrapPending = false;
  }

  /**
   * Moves up or down, but not out of the scroll region.
   * @param {number} count
   */
  moveDown(count) {
    const [first, last] = [this.y >= this.top ? this.top : 0, this.y <= this.bottom ? this.bottom : this.rows];
    this.moveTo(this.x, Math.max(Math.min(this.y + count, last), first));
  }

  /**
   * @param {string} character
   * @param {{wraps: boolean, inserts: boolean}} modes
   */
  print(character, { wraps, inserts }) {
    const isNarrow = character < '\u0300';
    if (!isNarrow && ZERO_WIDTH.test(character)) return this.#combine(character);
    const cells = !isNarrow && DOUBLE_WIDTH.test(character) ? [character, ''] : [character];
    if (wraps && (this.isWrapPending || this.x + cells.length > this.columns)) {
      this.lines[this.y].isWrapped = true;
      this.x = 0;
      this.lineFeed();
    }
    const [line, x] = [this.lines[this.y], Math.min(this.x, this.columns - cells.length)];
    line.splice(x, inserts ? 0 : cells.length, cells, this.style);
    line.truncate(this.columns);
    this.moveTo(x + cells.length, this.y);
    this.isWrapPending = x + cells.length === this.columns;
  }

  /** @param {string} mark */
  #combine(mark) {
    const line = this.lines[this.y];
    let x = this.isWrapPending ? this.x : this.x - 1;
    if (line.characters[x] === '') x -= 1;
    if (!line.characters[x] || line.characters[x].length >= MAX_CELL_CHARS) return;
    line.characters[x] += mark;
    line.version += 1;
  }

  lineFeed() {
    if (this.y === this.bottom) this.scrollUp(1);
    this.moveDown(1);
  }

  reverseLineFeed() {
    if (this.y === this.top) this.insertLines(this.top, 1);
    this.moveDown(-1);
  }

  /** @param {number} count */
  scrollUp(count) {
    const removed = this.deleteLines(this.top, count);
    if (this.top === 0) this.#remember(removed);
  }

  /**
   * Removes lines from the scroll region, and adds as many at its bottom.
   * @param {number} y
   * @param {number} count
   */
  deleteLines(y, count) {
    if (y < this.top || y > this.bottom) return [];
    const removed = this.lines.splice(y, Math.min(count, this.bottom + 1 - y));
    this.lines.splice(this.bottom + 1 - removed.length, 0, ...removed.map(() => this.#blankLine()));
    return removed;
  }

  /**
   * Adds lines to the scroll region, and removes as many at its bottom.
   * @param {number} y
   * @param {number} count
   */
  insertLines(y, count) {
    if (y < this.top || y > this.bottom) return;
    const first = Math.max(this.bottom + 1 - count, y);
    const removed = this.lines.splice(first, this.bottom + 1 - first);
    this.lines.splice(y, 0, ...removed.map(() => this.#blankLine()));
  }

  /**
   * Erases a part of the cursor's line.
   * @param {number} start
   * @param {number} end Exclusive.
   */
  eraseCells(start, end) {
    const [line, count] = [this.lines[this.y], Math.min(end, this.columns) - start];
    if (end >= this.columns) {
      line.truncate(start);
      line.isWrapped = false;
    }
    if (end < this.columns || this.style.background) this.#blank(line, start, count, count);
    this.isWrapPending = false;
  }

  /**
   * @param {number} start
   * @param {number} end Exclusive.
   */
  eraseLines(start, end) {
    for (let y = start; y < end; y++) this.lines[y] = this.#blankLine();
  }

  /** @param {number} count */
  insertCells(count) {
    this.#blank(this.lines[this.y], this.x, 0, Math.min(count, this.columns));
    this.lines[this.y].truncate(this.columns);
  }

  /** @param {number} count */
  deleteCells(count) {
    this.lines[this.y].truncate(this.columns);
    this.#blank(this.lines[this.y], this.x, count, 0);
    this.eraseCells(Math.max(this.columns - count, this.x), this.columns);
  }

  /**
   * Blank cells have the current background colour, as programs expect of xterm.
   * @param {Line} line
   * @param {number} start
   * @param {number} removed
   * @param {number} added
   */
  #blank(line, start, removed, added) {
    const { background } = this.style;
    line.splice(start, removed, Array(added).fill(' '), background ? { ...PLAIN, background } : PLAIN);
  }

  #blankLine() {
    const line = new Line();
    if (this.style.background) this.#blank(line, 0, 0, this.columns);
    return line;
  }

  /** @param {Line[]} lines */
  #remember(lines) {
    this.scrollback.push(...lines);
    while (this.scrollback.length > this.#maxScrollback) this.scrollback.shift();
  }
}
