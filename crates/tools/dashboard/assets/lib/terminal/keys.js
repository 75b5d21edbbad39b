// What a terminal sends for keys and pasted text, as xterm does.

/** @typedef {{key: string, ctrlKey?: boolean, altKey?: boolean, shiftKey?: boolean, metaKey?: boolean}} Key */

/** @type {Record<string, string>} */
const CURSOR_KEYS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' };
/** @type {Record<string, string>} */
const FUNCTION_KEYS = { F1: 'P', F2: 'Q', F3: 'R', F4: 'S' };
/**
 * F11 and F12 are left to the browser.
 * @type {Record<string, number>}
 */
const NUMBERED_KEYS = { Insert: 2, Delete: 3, PageUp: 5, PageDown: 6, F5: 15, F6: 17, F7: 18, F8: 19, F9: 20, F10: 21 };
/** @type {Record<string, string>} */
const CONTROL_KEYS = { Enter: '\r', Tab: '\t', Escape: '\x1b', Backspace: '\x7f' };

/**
 * The sequence of a key. It is undefined for plain text, which arrives as input, and for the keys that the browser keeps:
 * those that copy and paste, and Shift+Tab, which leaves the terminal.
 * @param {Key} event
 * @param {{applicationCursor: boolean}} modes
 */
export function encodeKey({ key, ctrlKey = false, altKey = false, shiftKey = false, metaKey = false }, modes) {
  if (metaKey || (shiftKey && (key === 'Tab' || key === 'Insert'))) return undefined;
  const modifiers = Number(shiftKey) + 2 * Number(altKey) + 4 * Number(ctrlKey);
  const suffix = modifiers ? `;${modifiers + 1}` : '';
  const letter = CURSOR_KEYS[key] ?? FUNCTION_KEYS[key];
  if (letter && modifiers) return `\x1b[1${suffix}${letter}`;
  if (letter) return `\x1b${modes.applicationCursor || key in FUNCTION_KEYS ? 'O' : '['}${letter}`;
  if (key in NUMBERED_KEYS) return `\x1b[${NUMBERED_KEYS[key]}${suffix}~`;
  if (key in CONTROL_KEYS) return (altKey ? '\x1b' : '') + CONTROL_KEYS[key];
  // Windows reports AltGr as Ctrl and Alt, and macOS types characters such as `|` and `@` with Option.
  if (altKey) return !ctrlKey && /^[a-z\d.]$/i.test(key) ? `\x1b${key}` : undefined;
  return ctrlKey && !(shiftKey && /^[a-z]$/i.test(key)) ? withControl(key) : undefined;
}

/**
 * The control character of a key, if it has one.
 * @param {string} key
 */
export function withControl(key) {
  return /^[ @-_a-z]$/.test(key) ? String.fromCharCode(key.charCodeAt(0) & 0x1f) : undefined;
}

/**
 * Pasted text loses its control characters, so that it can neither end the brackets nor press keys.
 * @param {string} text
 * @param {{bracketedPaste: boolean}} modes
 */
export function encodePaste(text, { bracketedPaste }) {
  const typed = text.replace(/\r?\n/g, '\r').replace(/[^\P{Cc}\t\r]/gu, '');
  return bracketedPaste ? `\x1b[200~${typed}\x1b[201~` : typed;
}
