// A terminal: the part of xterm's control sequences that shells, editors and pagers use. Other sequences have no effect.

import { Parser } from './parser.js';
import { MAX_SCROLLBACK, Screen } from './screen.js';
import { PLAIN, restyle } from './style.js';

const TAB_WIDTH = 8;
/** The characters that replace `_` to `~` in DEC's set for drawing lines. */
const LINE_DRAWING = ' ◆▒␉␌␍␊°±␤␋┘┐┌└┼⎺⎻─⎼⎽├┤┴┬│≤≥π≠£·';

const DEFAULT_MODES = {
  applicationCursor: false,
  /** Line numbers count from the top of the scroll region. */
  origin: false,
  wraps: true,
  inserts: false,
  showsCursor: true,
  bracketedPaste: false,
};
/** @type {Record<number, keyof typeof DEFAULT_MODES>} */
const PRIVATE_MODES = { 1: 'applicationCursor', 6: 'origin', 7: 'wraps', 25: 'showsCursor', 2004: 'bracketedPaste' };

export class Emulator {
  modes = { ...DEFAULT_MODES };
  #main;
  /** The main screen, or the alternate one of a full-screen program. */
  screen;
  /** Which of the character sets G0 and G1 draw lines, and which one is in use. */
  #charsets = { drawsLines: [false, false], active: 0 };
  /** @type {WeakMap<Screen, Pick<Screen, 'x' | 'y' | 'style'>>} */
  #savedCursors = new WeakMap();
  #lastPrinted = ' ';
  #parser = new Parser(this);
  #reply;

  /**
   * @param {number} columns
   * @param {number} rows
   * @param {(text: string) => void} reply Sends the answer to a query. It never contains text that the program chose.
   */
  constructor(columns, rows, reply) {
    this.screen = this.#main = new Screen(columns, rows, MAX_SCROLLBACK);
    this.#reply = reply;
  }

  get isAlternate() {
    return this.screen !== this.#main;
  }

  /** @param {Uint8Array} bytes */
  write(bytes) {
    this.#parser.write(bytes);
  }

  /**
   * @param {number} columns
   * @param {number} rows
   */
  resize(columns, rows) {
    for (const screen of new Set([this.#main, this.screen])) screen.resize(columns, rows);
  }

  /** @param {string} character */
  print(character) {
    const { drawsLines, active } = this.#charsets;
    this.#lastPrinted = (drawsLines[active] && LINE_DRAWING[character.charCodeAt(0) - 0x5f]) || character;
    this.screen.print(this.#lastPrinted, this.modes);
  }

  /** @param {string} character */
  control(character) {
    const { screen } = this;
    if (character === '\r') screen.moveTo(0, screen.y);
    else if ('\n\v\f'.includes(character)) screen.lineFeed();
    else if (character === '\b') screen.moveTo(screen.x - 1, screen.y);
    else if (character === '\t') this.#tab(1);
    else if (character === '\x0e') this.#charsets.active = 1;
    else if (character === '\x0f') this.#charsets.active = 0;
  }

  /** @param {string} name */
  escape(name) {
    const { screen } = this;
    if (name === '7') this.#saveCursor();
    else if (name === '8') this.#restoreCursor();
    else if (name === 'D') screen.lineFeed();
    else if (name === 'E') for (const character of '\r\n') this.control(character);
    else if (name === 'M') screen.reverseLineFeed();
    else if (name[0] === '(' || name[0] === ')') this.#charsets.drawsLines[Number(name[0] === ')')] = name[1] === '0';
    else if (name === 'c') {
      this.screen = this.#main = new Screen(screen.columns, screen.rows, MAX_SCROLLBACK);
      this.#softReset();
    }
  }

  /**
   * @param {string} name
   * @param {number[][]} parameters
   */
  csi(name, parameters) {
    const { screen } = this;
    const { x, y } = screen;
    const numbers = parameters.map(([number]) => number);
    const [first, second] = numbers;
    const count = first || 1;
    // prettier-ignore
    switch (name) {
      case 'A': return screen.moveDown(-count);
      case 'B': case 'e': return screen.moveDown(count);
      case 'C': case 'a': return screen.moveTo(x + count, y);
      case 'D': return screen.moveTo(x - count, y);
      case 'E': screen.moveTo(0, y); return screen.moveDown(count);
      case 'F': screen.moveTo(0, y); return screen.moveDown(-count);
      case 'G': case '`': return screen.moveTo(count - 1, y);
      case 'H': case 'f': return this.#address((second || 1) - 1, count - 1);
      case 'd': return this.#address(x, count - 1);
      case 'I': return this.#tab(count);
      case 'Z': return this.#tab(-count);
      case 'J': case '?J': return this.#eraseInScreen(first);
      case 'K': case '?K': return this.#eraseInLine(first);
      case 'X': return screen.eraseCells(x, x + count);
      case '@': return screen.insertCells(count);
      case 'P': return screen.deleteCells(count);
      case 'L': screen.insertLines(y, count); return screen.moveTo(0, y);
      case 'M': screen.deleteLines(y, count); return screen.moveTo(0, y);
      case 'S': return screen.scrollUp(count);
      case 'T': return screen.insertLines(screen.top, count);
      case 'b': return this.#repeat(count);
      case 'r': return this.#setScrollRegion(count - 1, Math.min(second || screen.rows, screen.rows) - 1);
      case 's': return this.#saveCursor();
      case 'u': return this.#restoreCursor();
      case 'm': screen.style = restyle(screen.style, parameters); return;
      case 'h': case 'l': if (numbers.includes(4)) this.modes.inserts = name === 'h'; return;
      case '?h': case '?l': return numbers.forEach((mode) => this.#setPrivateMode(mode, name === '?h'));
      case '!p': return this.#softReset();
      case 'c': return this.#reply('\x1b[?1;2c');
      case 'n': return this.#reportStatus(first);
    }
  }

  /**
   * @param {number} x
   * @param {number} y
   */
  #address(x, y) {
    const { screen } = this;
    screen.moveTo(x, this.modes.origin ? Math.min(screen.top + y, screen.bottom) : y);
  }

  /** @param {number} count Negative to move back. */
  #tab(count) {
    const { screen } = this;
    const stop = (count > 0 ? Math.floor : Math.ceil)(screen.x / TAB_WIDTH) + count;
    if (!screen.isWrapPending || count < 0) screen.moveTo(stop * TAB_WIDTH, screen.y);
  }

  /** @param {number} count At most a line, so that a few bytes cannot cause much work. */
  #repeat(count) {
    for (let left = Math.min(count, this.screen.columns); left > 0; left--)
      this.screen.print(this.#lastPrinted, this.modes);
  }

  /** @param {number} part 0 from the cursor, 1 up to the cursor, 2 all. */
  #eraseInLine(part) {
    const { screen } = this;
    if (part <= 2) screen.eraseCells(part === 0 ? screen.x : 0, part === 1 ? screen.x + 1 : screen.columns);
  }

  /** @param {number} part As for a line, or 3 for the scrollback. */
  #eraseInScreen(part) {
    const { screen } = this;
    if (part === 3) screen.scrollback = [];
    if (part === 0 || part === 2) screen.eraseLines(screen.y + 1, screen.rows);
    if (part === 1 || part === 2) screen.eraseLines(0, screen.y);
    this.#eraseInLine(part);
  }

  /**
   * @param {number} top
   * @param {number} bottom
   */
  #setScrollRegion(top, bottom) {
    if (top >= bottom) return;
    Object.assign(this.screen, { top, bottom });
    this.#address(0, 0);
  }

  /**
   * @param {number} mode
   * @param {boolean} isOn
   */
  #setPrivateMode(mode, isOn) {
    if (mode in PRIVATE_MODES) this.modes[PRIVATE_MODES[mode]] = isOn;
    if (mode === 6) this.#address(0, 0);
    if (mode === 1048) return isOn ? this.#saveCursor() : this.#restoreCursor();
    if (![47, 1047, 1049].includes(mode) || isOn === this.isAlternate) return;
    // Each screen has its own cursor, so the main one is where it was when the program ends.
    const { columns, rows, x, y, style } = this.screen;
    this.screen = isOn ? Object.assign(new Screen(columns, rows, 0), { x, y, style }) : this.#main;
  }

  #saveCursor() {
    const { x, y, style } = this.screen;
    this.#savedCursors.set(this.screen, { x, y, style });
  }

  #restoreCursor() {
    const { x, y, style } = this.#savedCursors.get(this.screen) ?? { x: 0, y: 0, style: PLAIN };
    this.screen.moveTo(x, y);
    this.screen.style = style;
  }

  #softReset() {
    this.modes = { ...DEFAULT_MODES };
    this.#charsets = { drawsLines: [false, false], active: 0 };
    Object.assign(this.screen, { top: 0, bottom: this.screen.rows - 1, style: PLAIN });
  }

  /** @param {number} query */
  #reportStatus(query) {
    const { x, y, top } = this.screen;
    if (query === 5) this.#reply('\x1b[0n');
    if (query === 6) this.#reply(`\x1b[${y + 1 - (this.modes.origin ? top : 0)};${x + 1}R`);
  }
}
