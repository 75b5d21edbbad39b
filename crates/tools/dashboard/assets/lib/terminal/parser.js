// Splits the output of a program into characters, control characters and escape sequences (ECMA-48).

/**
 * `csi` gets the sequence's name, which is its private marker, intermediates and final character, as in `?h`. Each
 * parameter is a list, because colons separate its parts. An omitted number is 0.
 * @typedef {object} Handler
 * @property {(character: string) => void} print
 * @property {(character: string) => void} control
 * @property {(name: string) => void} escape
 * @property {(name: string, parameters: number[][]) => void} csi
 */

/** A longer sequence is ignored. */
const MAX_SEQUENCE_CHARS = 256;
const MAX_PARAMETER = 9999;
/** A control string that lacks its terminator ends after this many characters, so that `cat` of a binary hides little. */
const MAX_STRING_CHARS = 1 << 20;
const ESC = '\x1b';

export class Parser {
  /** @type {'text' | 'escape' | 'csi' | 'string'} */
  #state = 'text';
  #sequence = '';
  #stringLength = 0;
  #decoder = new TextDecoder();
  #handler;

  /** @param {Handler} handler */
  constructor(handler) {
    this.#handler = handler;
  }

  /**
   * Characters and sequences may be split across calls.
   * @param {Uint8Array} bytes UTF-8.
   */
  write(bytes) {
    for (const character of this.#decoder.decode(bytes, { stream: true })) this.#step(character);
  }

  /** @param {string} character */
  #step(character) {
    if (character === ESC) {
      // This also ends a control string, whose terminator `ESC \` is then a sequence without effect.
      this.#state = 'escape';
      this.#sequence = '';
    } else if (character === '\x18' || character === '\x1a') this.#state = 'text';
    else if (this.#state === 'string') {
      // Titles, links and requests for the clipboard are dropped: a container gets no say outside of its screen.
      if (character === '\x07' || ++this.#stringLength > MAX_STRING_CHARS) this.#state = 'text';
    } else if (character < ' ') this.#handler.control(character);
    else if (character >= '\x7f' && character < '\xa0') return;
    else if (this.#state === 'text') this.#handler.print(character);
    else if (character < (this.#state === 'csi' ? '@' : '0')) {
      if (this.#sequence.length <= MAX_SEQUENCE_CHARS) this.#sequence += character;
    } else this.#finish(character);
  }

  /** @param {string} final */
  #finish(final) {
    const [state, sequence] = [this.#state, this.#sequence];
    this.#state = 'text';
    if (sequence.length > MAX_SEQUENCE_CHARS) return;
    if (state === 'csi') {
      const [, marker, numbers, intermediates] = /^([<-?]?)([\d:;]*)([ -/]*)$/.exec(sequence) ?? [];
      if (numbers === undefined) return;
      const parse = (/** @type {string} */ text) => text.split(':').map((it) => Math.min(Number(it), MAX_PARAMETER));
      this.#handler.csi(marker + intermediates + final, numbers.split(';').map(parse));
    } else if (!sequence && final === '[') this.#state = 'csi';
    else if (!sequence && ']PX^_'.includes(final)) [this.#state, this.#stringLength] = ['string', 0];
    else this.#handler.escape(sequence + final);
  }
}
