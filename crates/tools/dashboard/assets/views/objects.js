// The objects of any kind, with the columns that `kubectl get` shows.

import { h } from '../lib/dom.js';
import { count, duration, number } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { param } from '../lib/router.js';
import { kinds } from '../model/kinds.js';
import { scope } from '../model/scope.js';
import { objectTable, parseAge } from '../model/tables.js';
import { searchBox, toggle } from '../ui/controls.js';
import { objectHref } from '../ui/links.js';
import { age, badge, empty, loading, note, unavailable } from '../ui/parts.js';
import { pagedTable } from '../ui/table.js';
import { isUsedByPods, userLinks } from './references.js';

/** @import {Tone} from '../model/objects.js' */
/** @import {Row, TableColumn} from '../model/tables.js' */

/** @type {[Tone, RegExp][]} */
const STATUS_TONES = [
  ['ok', /^(Active|Available|Bound|Ready|Running)$/],
  ['busy', /^(Pending|Terminating)$/],
  ['bad', /^(Error|Failed|Lost|NotReady)$/],
];

/**
 * @param {string} id The kind's.
 * @param {{title: string, icon: import('../ui/icons.js').IconName}} [section] The kind's own section.
 * @returns {import('../ui/shell.js').Page}
 */
export function objectsPage(id, section) {
  const kind = kinds()?.find((it) => it.id === id);
  const title = section?.title ?? kind?.kind ?? id;
  if (!kind)
    return { title, body: h('div.card', kinds() ? empty('search', 'The cluster has no such kind') : loading()) };

  const namespace = kind.isNamespaced ? scope() : '';
  const all = objectTable(kind, namespace);
  const shown = search(all.items, param('q'), (row) => `${row.namespace}/${row.name} ${row.cells.join(' ')}`);
  const filled = all.columns
    .map((column, index) => ({ ...column, index }))
    .filter(({ index }) => all.items.some(({ cells }) => cells[index]));
  const own = filled.filter((column) => !isCommon(column) && (param('wide') || !column.priority));
  /** @type {(import('../ui/table.js').Column<Row> | false)[]} */
  const columns = [
    { title: 'Name', cell: (row) => h('a.strong', { href: objectHref(kind, row), title: row.name }, row.name) },
    kind.isNamespaced && !namespace && { title: 'Namespace', class: 'muted', cell: (row) => row.namespace },
    ...own.map((column) => ({
      title: columnTitle(column),
      cell: (/** @type {Row} */ row) => cellContent(column, row.cells[column.index]),
    })),
    isUsedByPods(kind) && { title: 'Used by', cell: userLinks(kind.plural, namespace) },
    { title: 'Age', class: 'number muted', cell: (row) => rowAge(row, all.columns) },
  ];
  const none =
    all.items.length > 0
      ? empty('search', 'No object matches')
      : empty(section?.icon ?? 'kinds', `No ${kind.kind} objects here`);
  return {
    title,
    subtitle:
      all.state === 'ready' &&
      (section ? count(all.items.length, kind.kind) : `${count(all.items.length, 'object')} of ${kind.id}`),
    isScoped: kind.isNamespaced,
    body: [
      h(
        'div.toolbar',
        searchBox(`Filter ${section?.title ?? 'objects'}`),
        filled.some((it) => it.priority) && toggle('All columns', 'wide'),
      ),
      all.isPartial &&
        note('idle', `Only the first ${number(all.items.length)} are listed. Select a namespace to see others.`),
      h('div.card.fluid', unavailable(all, kind.plural) || (shown.length > 0 ? pagedTable(columns, shown) : none)),
    ],
  };
}

/**
 * Whether a column repeats the name or the age, which every page shows anyway.
 * @param {TableColumn} column
 */
export function isCommon({ name, format }) {
  return format === 'name' || /^(name|namespace|age|created at)$/i.test(name);
}

/** @param {TableColumn} column */
export function columnTitle({ name }) {
  return name === 'Data' ? 'Keys' : name;
}

/**
 * @param {{name: string}} column
 * @param {string} text
 */
export function cellContent({ name }, text) {
  if (!text || !/^(status|phase|state)$/i.test(name)) return text && h('span', { title: text }, text);
  return badge({ status: text, tone: STATUS_TONES.find(([, pattern]) => pattern.test(text))?.[0] ?? 'idle' });
}

/**
 * @param {Row} row
 * @param {TableColumn[]} columns
 * @param {string} [suffix]
 */
export function rowAge({ created, cells }, columns, suffix = '') {
  const printed = cells[columns.findIndex(({ name }) => name === 'Age')];
  return age(created, suffix) || (printed && duration(parseAge(printed)) + suffix);
}
