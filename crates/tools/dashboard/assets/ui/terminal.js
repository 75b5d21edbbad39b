// Draws a terminal, and passes keys, pasted text and its size to the session.
//
// Lines are ordinary text, so the browser scrolls, selects and copies. An invisible text field at the cursor receives the
// input, which is what makes a phone show its keyboard, and input methods work.

import { h } from '../lib/dom.js';
import { redrawSoon } from '../lib/redraw.js';
import { encodeKey, encodePaste, withControl } from '../lib/terminal/keys.js';
import { PLAIN } from '../lib/terminal/style.js';

/** @import {ExecSession} from '../client/exec.js' */
/** @import {VNode} from '../lib/dom.js' */
/** @import {Line} from '../lib/terminal/screen.js' */
/** @import {Style} from '../lib/terminal/style.js' */

/** The text field always holds this, because a phone's keyboard reports no Backspace in an empty one. */
const FILLER = ' ';
/** The number of characters from which the size of a cell is measured. */
const RULER_CHARS = 50;
/** For this long after a burst of output, the scrollback is not drawn: most of it would be gone by the next frame. */
const BURST_MS = 300;
const FLAGS = /** @type {const} */ (['bold', 'dim', 'italic', 'underline', 'concealed', 'struck']);
/** The keys that a phone's keyboard lacks, as label and key. */
const EXTRA_KEYS = [
  ['Esc', 'Escape'],
  ['Tab', 'Tab'],
  ['←', 'ArrowLeft'],
  ['↓', 'ArrowDown'],
  ['↑', 'ArrowUp'],
  ['→', 'ArrowRight'],
];

/** @type {WeakMap<Line, {version: string, node: VNode}>} */
const drawnLines = new WeakMap();
/** @type {WeakMap<ExecSession, TerminalView>} */
const views = new WeakMap();
let lastId = 0;

/** @param {ExecSession} session */
export function terminal(session) {
  const view = views.get(session) ?? new TerminalView(session);
  views.set(session, view);
  return view.draw();
}

class TerminalView {
  #id = ++lastId;
  /** Whether the button Ctrl applies to the next key. */
  #isControlHeld = false;
  /** Whether new output scrolls the view. */
  #follows = true;
  #scrollTop = 0;
  /** The id of the newest line in the scrollback at the last drawing. */
  #newestId = 0;
  #burstEnd = 0;
  /** @type {HTMLTextAreaElement | undefined} */
  #field;
  #session;

  /** @param {ExecSession} session */
  constructor(session) {
    this.#session = session;
  }

  draw() {
    const { terminal, isOpen } = this.#session;
    const { lines, x, y, rows } = terminal.screen;
    const cursorLine = isOpen && terminal.modes.showsCursor ? lines[y] : undefined;
    const field = h('textarea', {
      'aria-label': 'Terminal input',
      autocapitalize: 'off',
      autocomplete: 'off',
      autocorrect: 'off',
      spellcheck: 'false',
      vars: { x, y: y - rows },
      oninput: (/** @type {InputEvent} */ event) => event.isComposing || this.#flush(),
      after: (/** @type {HTMLTextAreaElement} */ element) => this.#adopt(element),
    });
    const viewport = h(
      'div.terminal-viewport',
      {
        tabindex: -1,
        onclick: () => getSelection()?.type === 'Range' || this.#focus(),
        onkeydown: (/** @type {KeyboardEvent} */ event) => this.#onKey(event),
        onpaste: (/** @type {ClipboardEvent} */ event) => this.#onPaste(event),
        oncopy: (/** @type {ClipboardEvent} */ event) => copyUnwrapped(event),
        onwheel: terminal.isAlternate ? (/** @type {WheelEvent} */ event) => this.#onWheel(event) : undefined,
        after: (/** @type {HTMLElement} */ element) => this.#fit(element),
      },
      h('span.terminal-ruler', { 'aria-hidden': true }),
      h(
        'div.terminal-lines',
        [...this.#shownScrollback(), ...lines].map((line) => drawLine(line, line === cursorLine ? x : -1)),
        field,
      ),
    );
    return h('div.terminal', { key: this.#id }, viewport, this.#extraKeys());
  }

  #shownScrollback() {
    const { scrollback, rows } = this.#session.terminal.screen;
    const isBurst = (scrollback.at(-2 * rows)?.id ?? 0) > this.#newestId;
    this.#newestId = scrollback.at(-1)?.id ?? this.#newestId;
    if (isBurst) this.#burstEnd = performance.now() + BURST_MS;
    if (!this.#follows || performance.now() >= this.#burstEnd) return scrollback;
    redrawSoon();
    return [];
  }

  #extraKeys() {
    /** @type {(label: string, onclick: () => void, props: object) => VNode} */
    const button = (label, onclick, props) => h('button', { type: 'button', onclick, ...props }, label);
    const toggleControl = () => {
      this.#isControlHeld = !this.#isControlHeld;
      this.#focus();
    };
    return h(
      'div.terminal-keys',
      // The text field keeps the focus, and so the phone its keyboard.
      { role: 'group', 'aria-label': 'Keys', onmousedown: (/** @type {Event} */ event) => event.preventDefault() },
      button('Ctrl', toggleControl, { 'aria-pressed': this.#isControlHeld }),
      EXTRA_KEYS.map(([label, key]) => button(label, () => this.#press({ key }), { 'aria-label': key })),
    );
  }

  /** @param {HTMLTextAreaElement} field */
  #adopt(field) {
    if (field === this.#field) return;
    this.#field = field;
    // Browsers have no `oncomposition...` properties.
    field.addEventListener('compositionstart', () => field.classList.add('composing'));
    field.addEventListener('compositionend', () => this.#flush());
    field.value = FILLER;
    [this.#follows, this.#scrollTop] = [true, 0];
    this.#focus();
  }

  #focus() {
    this.#field?.focus({ preventScroll: true });
  }

  /**
   * Gives the session the number of cells that fit, and scrolls to the end unless the user has scrolled up.
   * @param {HTMLElement} viewport
   */
  #fit(viewport) {
    const ruler = viewport.firstElementChild?.getBoundingClientRect();
    if (!ruler?.width) return;
    const columns = Math.floor((viewport.clientWidth * RULER_CHARS) / ruler.width);
    this.#session.resize(Math.max(columns, 2), Math.max(Math.floor(viewport.clientHeight / ruler.height), 2));
    // With this padding, the view begins with a whole line when it is scrolled to the end.
    viewport.style.paddingBottom = `${viewport.clientHeight % ruler.height}px`;

    const isAtEnd = viewport.scrollHeight - viewport.scrollTop - viewport.clientHeight < ruler.height;
    if (isAtEnd || viewport.scrollTop < this.#scrollTop) this.#follows = isAtEnd;
    if (this.#follows) viewport.scrollTop = viewport.scrollHeight;
    this.#scrollTop = viewport.scrollTop;
    // When old lines are dropped, the browser scrolls up to keep its place, which would look like the user's doing.
    viewport.style.overflowAnchor = this.#follows ? 'none' : 'auto';
  }

  /** Sends what has been typed into the text field. */
  #flush() {
    const field = this.#field;
    if (!field) return;
    const text = field.value ? field.value.replace(FILLER, '').replaceAll('\n', '\r') : '\x7f';
    field.value = FILLER;
    field.classList.remove('composing');
    if (text) this.#type((this.#isControlHeld && withControl(text)) || text);
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    // The page's shortcuts do not apply here.
    event.stopPropagation();
    const isCopy = event.ctrlKey && event.key.toLowerCase() === 'c' && getSelection()?.type === 'Range';
    if (event.isComposing || isCopy) return;
    if (this.#press(event)) event.preventDefault();
    // After a selection, the next character returns to the text field.
    else if (event.key.length === 1 && !event.metaKey) this.#focus();
  }

  /**
   * @param {import('../lib/terminal/keys.js').Key} key
   * @returns {boolean} Whether the key was sent.
   */
  #press(key) {
    const sequence = encodeKey(key, this.#session.terminal.modes);
    if (sequence !== undefined) this.#type(sequence);
    return sequence !== undefined;
  }

  /** @param {ClipboardEvent} event */
  #onPaste(event) {
    event.preventDefault();
    this.#type(encodePaste(event.clipboardData?.getData('text/plain') ?? '', this.#session.terminal.modes));
  }

  /**
   * A full-screen program has no scrollback, and gets arrow keys instead.
   * @param {WheelEvent} event
   */
  #onWheel(event) {
    event.preventDefault();
    if (event.deltaY !== 0) this.#press({ key: event.deltaY < 0 ? 'ArrowUp' : 'ArrowDown' });
  }

  /** @param {string} text */
  #type(text) {
    [this.#isControlHeld, this.#follows, this.#scrollTop] = [false, true, 0];
    this.#session.type(text);
    this.#focus();
  }
}

/**
 * Copies the selection without the breaks of wrapped lines, so that a long token or command stays whole.
 * @param {ClipboardEvent} event
 */
function copyUnwrapped(event) {
  const selection = getSelection();
  const lines = selection?.rangeCount ? [...selection.getRangeAt(0).cloneContents().querySelectorAll('div')] : [];
  if (lines.length < 2) return;
  const texts = lines.map(({ textContent, classList }) =>
    classList.contains('wrapped') ? textContent : `${textContent?.trimEnd()}\n`,
  );
  event.clipboardData?.setData('text/plain', texts.join('').replace(/\n$/, ''));
  event.preventDefault();
}

/**
 * An unchanged line keeps its description, which `render` then skips.
 * @param {Line} line
 * @param {number} cursor The cursor's column, or -1.
 */
function drawLine(line, cursor) {
  const version = `${line.version} ${line.isWrapped} ${cursor}`;
  const drawn = drawnLines.get(line);
  if (drawn?.version === version) return drawn.node;

  /** @type {{text: string, style: Style, kind: string}[]} */
  const runs = [];
  for (let x = 0; x < Math.max(line.characters.length, cursor + 1); x++) {
    const [text = ' ', style = PLAIN] = [line.characters[x], line.styles[x]];
    if (!text) continue;
    // Other characters may come from another font, so each gets a box of its cells' width.
    const box = text.length === 1 && text < '\u0180' ? '' : line.characters[x + 1] === '' ? 'wide' : 'narrow';
    const kind = x === cursor ? `cursor ${box}` : box;
    const last = runs.at(-1);
    if (last && !kind && !last.kind && last.style === style) last.text += text;
    else runs.push({ text, style, kind });
  }
  const node = h('div', { key: line.id, class: line.isWrapped ? 'wrapped' : '' }, runs.map(drawRun));
  drawnLines.set(line, { version, node });
  return node;
}

/** @param {{text: string, style: Style, kind: string}} run */
function drawRun({ text, style, kind }) {
  const { foreground, background, inverse } = style;
  const classes = [kind, ...FLAGS.filter((flag) => style[flag])].join(' ').trim();
  if (!classes && !foreground && !background && !inverse) return text;
  const vars = inverse
    ? { ink: background || 'var(--terminal-paper)', paper: foreground || 'var(--terminal-ink)' }
    : { ink: foreground, paper: background };
  return h('span', { class: classes, vars }, text);
}
