// Finds objects of all kinds by their name, namespace, kind and labels.

import { live } from '../client/live.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { href, param } from '../lib/router.js';
import { PODS } from '../model/pods.js';
import { scope } from '../model/scope.js';
import { objectTable } from '../model/tables.js';
import { onSubmit, searchBox } from '../ui/controls.js';
import { objectHref } from '../ui/links.js';
import { empty, loading, note } from '../ui/parts.js';
import { pagedTable } from '../ui/table.js';
import { listableKinds } from './kinds.js';
import { sectionOf } from './locate.js';

/** @import {Kind} from '../model/kinds.js' */
/** @typedef {{uid: string, namespace: string, name: string, labels: Record<string, string>}} Searchable */
/** @typedef {Omit<Searchable, 'labels'> & {kind: Kind, rank: number}} Hit */

const REFRESH_MS = 30_000;
const MAX_KIND_LINKS = 6;

/** @returns {import('../ui/shell.js').Page} */
export function searchPage() {
  const query = param('q').trim();
  const listable = listableKinds('');
  // Events have a view of their own, and would outnumber the objects that they are about.
  const lists = listable.items
    .filter(({ kind }) => kind !== 'Event')
    .map((kind) => ({ kind, isPartial: false, ...objectsOf(kind) }));
  const hits = query
    ? lists.flatMap(({ kind, items }) => hitsIn(kind, items, query)).sort((a, b) => a.rank - b.rank)
    : [];
  const isLoading = !listable.isComplete || lists.some(({ state }) => state === 'loading');
  const incomplete = lists.filter(({ state, isPartial }) => isPartial || state === 'failed' || state === 'forbidden');
  const matchingKinds = query ? listableKinds(query).items.slice(0, MAX_KIND_LINKS) : [];
  const none = isLoading ? loading() : empty('search', 'No object matches');
  const prompt = empty(
    'search',
    'Search all kinds',
    'Type part of a name, a namespace, a kind, or a label such as app=web.',
  );
  const onsubmit = onSubmit(() => hits[0] && (location.hash = objectHref(hits[0].kind, hits[0])));
  return {
    title: 'Search',
    subtitle: query && `${count(hits.length, 'object')}${isLoading ? ' so far' : ''}`,
    isScoped: true,
    body: [
      h(
        'div.toolbar',
        h('form.wide', { onsubmit }, searchBox('Search all kinds', true)),
        matchingKinds.map(({ id, kind }) => h('a.button', { key: id, href: href(['objects', id]), title: id }, kind)),
      ),
      query &&
        incomplete.length > 0 &&
        note('idle', `Not searched completely: ${incomplete.map(({ kind }) => kind.id).join(', ')}.`),
      h('div.card', !query ? prompt : hits.length > 0 ? pagedTable(COLUMNS, hits) : none),
    ],
  };
}

/** @type {import('../ui/table.js').Column<Hit>[]} */
const COLUMNS = [
  { title: 'Name', cell: (hit) => h('a.strong', { href: objectHref(hit.kind, hit) }, hit.name) },
  { title: 'Kind', width: '28%', cell: ({ kind }) => h('span', { title: kind.id }, kind.kind) },
  { title: 'Namespace', width: '22%', class: 'muted', cell: (hit) => hit.namespace },
];

/**
 * @param {Kind} kind
 * @returns {import('../client/live.js').Live<Searchable>}
 */
function objectsOf(kind) {
  // Most views watch the pods anyway.
  if (kind.id === 'pods') return live(PODS, scope());
  return objectTable(kind, kind.isNamespaced ? scope() : '', { everyMs: REFRESH_MS, isOptional: true });
}

/**
 * The last result for each list. A list is replaced when it changes.
 * @type {WeakMap<Searchable[], {query: string, hits: Hit[]}>}
 */
const results = new WeakMap();

/**
 * @param {Kind} kind
 * @param {Searchable[]} objects
 * @param {string} query
 */
function hitsIn(kind, objects, query) {
  const known = results.get(objects);
  if (known?.query === query) return known.hits;
  const text = (/** @type {Searchable} */ { namespace, name, labels }) =>
    [kind.kind, kind.plural, `${namespace}/${name}`, ...Object.entries(labels).map((pair) => pair.join('='))].join(' ');
  const hits = search(objects, query, text).map(({ uid, namespace, name }) => ({
    uid: `${kind.id}/${uid}`,
    namespace,
    name,
    kind,
    rank: rank(query.toLowerCase(), kind, name),
  }));
  results.set(objects, { query, hits });
  return hits;
}

/**
 * Matches in the name come first, and among equal ones the kinds that have a view of their own.
 * @param {string} query
 * @param {Kind} kind
 * @param {string} name
 */
function rank(query, kind, name) {
  const words = query.split(/\s+/);
  const closeness = words.includes(name) ? 0 : words.some((word) => name.includes(word)) ? 1 : 2;
  const section = sectionOf(kind);
  return 4 * closeness + (section === 'applications' ? 0 : section === 'pods' ? 2 : section ? 1 : 3);
}
