// The colours and attributes of a cell, and the sequence that changes them (SGR).

/**
 * Colours are CSS values, and empty for the default. Cells share styles, so a style is never modified.
 * @typedef {Readonly<typeof PLAIN>} Style
 */

export const PLAIN = {
  foreground: '',
  background: '',
  bold: false,
  dim: false,
  italic: false,
  underline: false,
  inverse: false,
  concealed: false,
  struck: false,
};

/** @type {Record<number, Partial<Style>>} */
const CHANGES = {
  0: PLAIN,
  1: { bold: true },
  2: { dim: true },
  3: { italic: true },
  7: { inverse: true },
  8: { concealed: true },
  9: { struck: true },
  22: { bold: false, dim: false },
  23: { italic: false },
  24: { underline: false },
  27: { inverse: false },
  28: { concealed: false },
  29: { struck: false },
  39: { foreground: '' },
  49: { background: '' },
};

/**
 * @param {Style} style
 * @param {number[][]} parameters
 * @returns {Style}
 */
export function restyle(style, parameters) {
  const next = { ...style };
  const rest = [...parameters];
  for (let parameter; (parameter = rest.shift());) {
    const [code, ...parts] = parameter;
    if (code === 38 || code === 48 || code === 58) {
      const colour = extendedColour(parts.length > 0 ? parts : rest.splice(0, rest[0]?.[0] === 2 ? 4 : 2).flat());
      // 58 is the colour of underlines, which always have that of the text here.
      if (code !== 58) next[code === 38 ? 'foreground' : 'background'] = colour;
    } else if (code === 4) next.underline = parts[0] !== 0;
    else if (code >= 30 && code <= 37) next.foreground = paletteColour(code - 30);
    else if (code >= 40 && code <= 47) next.background = paletteColour(code - 40);
    else if (code >= 90 && code <= 97) next.foreground = paletteColour(code - 82);
    else if (code >= 100 && code <= 107) next.background = paletteColour(code - 92);
    else Object.assign(next, CHANGES[code]);
  }
  return next;
}

/** @param {number[]} numbers `5, INDEX` or `2, RED, GREEN, BLUE`, which may have a colour space before `RED`. */
function extendedColour([mode, ...values]) {
  if (mode === 5 && values[0] < 256) return paletteColour(values[0]);
  return mode === 2 && values.length >= 3 ? rgb(values.slice(-3)) : '';
}

/** @param {number} index One of xterm's 256 colours: 16 of the stylesheet, a cube of 6 × 6 × 6, and 24 greys. */
function paletteColour(index) {
  if (index < 16) return `var(--ansi-${index})`;
  if (index >= 232) return rgb(Array(3).fill(8 + 10 * (index - 232)));
  const levels = [36, 6, 1].map((unit) => Math.floor((index - 16) / unit) % 6);
  return rgb(levels.map((level) => level && 55 + 40 * level));
}

/** @param {number[]} channels */
function rgb(channels) {
  return `rgb(${channels.join(' ')})`;
}
