// A graph of one series over time. Pointing at any graph shows the values of that moment in all of them.

import { h } from '../lib/dom.js';
import { clock } from '../lib/format.js';
import { redraw } from '../lib/redraw.js';

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {string} colour A class that sets the colour.
 * @property {(number | null)[]} points Evenly spaced; null where nothing was measured.
 * @property {number} end The time of the last point, in milliseconds since the epoch.
 * @property {number} stepMs
 * @property {(value: number) => string} format
 * @property {(value: number) => number} roundUp Gives the top of the axis for the highest value.
 * @property {{value: number, label: string}} [mark] A level to compare with, such as the requested amount.
 */

/** The axis makes room for a mark of up to this many times the peak. A higher one would flatten the graph. */
const MAX_MARK_FACTOR = 4;
const HEIGHT = 100;

/**
 * The position of the pointer, from 0 at the left edge to 1.
 * @type {number | undefined}
 */
let pointer;

/** @param {Chart} chart */
export function chart({ title, colour, points, end, stepMs, format, roundUp, mark }) {
  const known = points.filter((point) => point !== null);
  const peak = Math.max(0, ...known);
  const level = mark?.value ?? 0;
  const top = roundUp(level <= MAX_MARK_FACTOR * peak ? Math.max(peak, level) : peak);
  const last = points.length - 1;
  const index = pointer === undefined ? last : Math.round(pointer * last);
  const value = points[index];
  const text = value === null ? '–' : format(value);
  const { line, area } = outline(points, top);
  const details = [`peak ${format(peak)}`, mark && level > 0 && `${format(level)} ${mark.label}`].filter(Boolean);
  const minutes = Math.round((points.length * stepMs) / 60_000);

  return h(
    'figure.chart',
    { key: title, class: colour, 'aria-label': title },
    h(
      'figcaption',
      h('span.chart-title', title),
      h('span.chart-value', text),
      h(
        'span.chart-details',
        pointer === undefined ? details.join(' · ') : `at ${clock(end - (last - index) * stepMs)}`,
      ),
    ),
    h(
      'div.chart-plot',
      { 'aria-hidden': true, onpointermove: point, onpointerdown: point, onpointerleave: stopPointing },
      h(
        'svg',
        { viewBox: `0 0 ${last} ${HEIGHT}`, preserveAspectRatio: 'none' },
        h('path.chart-area', { d: area }),
        level > 0 && level <= top && h('path.chart-mark', { d: `M0 ${heightOf(level, top)}H${last}` }),
        h('path.chart-line', { d: line }),
      ),
      pointer !== undefined && h('i.chart-pointer', { vars: { x: index / last } }),
      value !== null && h('i.chart-dot', { vars: { x: index / last, y: value / top } }),
    ),
    h('div.chart-scale', { 'aria-hidden': true }, h('span', format(top)), h('span', format(top / 2)), h('span', '0')),
    h(
      'div.chart-times',
      { 'aria-hidden': true },
      h('span', `${minutes} min ago`),
      h('span', `${minutes / 2} min`),
      h('span', 'now'),
    ),
  );
}

/** @param {PointerEvent} event */
function point(event) {
  const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
  pointer = Math.min(Math.max((event.clientX - left) / width, 0), 1);
  redraw();
}

function stopPointing() {
  pointer = undefined;
  redraw();
}

// A graph that is removed under the pointer gets no `pointerleave`.
globalThis.addEventListener?.('hashchange', stopPointing);

/**
 * @param {number} value
 * @param {number} top
 */
function heightOf(value, top) {
  return Number((HEIGHT * (1 - value / top)).toFixed(1));
}

/**
 * The SVG paths of a series and of the area below it. They have gaps where points are missing.
 * @param {(number | null)[]} points
 * @param {number} top
 */
export function outline(points, top) {
  let [line, area, run, start] = ['', '', '', 0];
  [...points, null].forEach((value, x) => {
    if (value !== null) {
      if (!run) start = x;
      run += `L${x} ${heightOf(value, top)}`;
    } else if (run) {
      // The segment without length makes a single point visible.
      line += `M${run.slice(1)}h0`;
      area += `M${start} ${HEIGHT}${run}V${HEIGHT}z`;
      run = '';
    }
  });
  return { line, area };
}

/**
 * The smallest number of the form 1, 2, 4, 6 or 8 times a power of ten that is at least the value. Its half is round too.
 * @param {number} value Positive.
 */
export function roundUpDecimal(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 4, 6, 8].find((digit) => digit * power >= value) ?? 10) * power;
}

/**
 * Like `roundUpDecimal`, in KiB, MiB and so on.
 * @param {number} value Positive.
 */
export function roundUpBytes(value) {
  const unit = 1024 ** Math.floor(Math.log2(value) / 10);
  const rounded = roundUpDecimal(value / unit);
  return (rounded < 1000 ? rounded : 1024) * unit;
}
