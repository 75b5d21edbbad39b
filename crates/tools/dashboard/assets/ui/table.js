// Tables and pages. Only one page is ever in the document, so the length of a list does not slow it down.

import { h } from '../lib/dom.js';
import { number } from '../lib/format.js';
import { param, setParams } from '../lib/router.js';
import { button } from './controls.js';

/** @import {Child} from '../lib/dom.js' */
/**
 * A column without a `width` shares the remaining space.
 * @template T
 * @typedef {{title: string, cell(item: T): Child, width?: string, class?: string}} Column
 */

const PAGE_ROWS = 50;

/**
 * @template T
 * @param {(Column<T> | false)[]} columns
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 */
export function table(columns, items, keyOf) {
  const shown = columns.filter((column) => column !== false);
  const heading = (/** @type {Column<T>} */ { title, width = 'auto', class: name }) =>
    h('th', { key: title, scope: 'col', class: name, vars: { width } }, title);
  const row = (/** @type {T} */ item) =>
    h(
      'tr',
      { key: keyOf(item), 'data-key': keyOf(item) },
      shown.map((column) =>
        h('td', { key: column.title, class: column.class, 'data-label': column.title }, column.cell(item)),
      ),
    );
  return h('div.scroll', h('table', h('thead', h('tr', shown.map(heading))), h('tbody', items.map(row))));
}

/**
 * A table with buttons for its other pages.
 * @template {{uid: string}} T
 * @param {(Column<NoInfer<T>> | false)[]} columns
 * @param {T[]} items
 */
export function pagedTable(columns, items) {
  const { shown, pager } = paginate(items, PAGE_ROWS);
  return [table(columns, shown, (item) => item.uid), pager];
}

/**
 * The page of a list that the address names.
 * @template {{uid: string}} T
 * @param {T[]} items
 * @param {number} size
 */
export function paginate(items, size) {
  const pages = Math.max(Math.ceil(items.length / size), 1);
  const page = Math.min(Math.max(Math.floor(Number(param('page'))) || 1, 1), pages);
  const [start, end] = [(page - 1) * size, Math.min(page * size, items.length)];
  const turn = (/** @type {string} */ label, /** @type {number} */ to) =>
    button(label, () => setParams({ page: String(to) }), { isDisabled: to < 1 || to > pages });
  const position = `${number(start + 1)}–${number(end)} of ${number(items.length)}`;
  const pager =
    pages > 1 &&
    h(
      'nav.pager',
      { 'aria-label': 'Pages' },
      h('span.muted', position),
      turn('Previous', page - 1),
      turn('Next', page + 1),
    );
  return { shown: slice(items, start, end), pager };
}

/**
 * A part of a list. The item that holds the focus stays in it, even if changes to the list have pushed it out.
 * @template {{uid: string}} T
 * @param {T[]} items
 * @param {number} start
 * @param {number} end
 */
export function slice(items, start, end) {
  const shown = items.slice(start, end);
  const focused = document.activeElement?.closest('[data-key]')?.getAttribute('data-key');
  const index = focused ? items.findIndex((item) => item.uid === focused) : -1;
  if (index >= end) shown.push(items[index]);
  else if (index >= 0 && index < start) shown.unshift(items[index]);
  return shown;
}
