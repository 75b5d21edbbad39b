// All kinds that the cluster serves and the viewer may list, by API group.

import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { groupBy, search } from '../lib/lists.js';
import { href, param } from '../lib/router.js';
import { kinds } from '../model/kinds.js';
import { scope } from '../model/scope.js';
import { searchBox } from '../ui/controls.js';
import { card, empty, loading } from '../ui/parts.js';

/** @import {Kind} from '../model/kinds.js' */

/**
 * The kinds that match a query, and whether the viewer's rights to all of them are known.
 * @param {string} query
 */
export function listableKinds(query) {
  const all = kinds();
  const rights = (all ?? []).map((kind) => may('list', kind, kind.isNamespaced ? scope() : ''));
  const allowed = (all ?? []).filter((_, index) => rights[index]);
  return {
    isComplete: Boolean(all) && !rights.includes(undefined),
    items: search(allowed, query, ({ kind, id, shortNames }) => [kind, id, ...shortNames].join(' ')),
  };
}

/** @returns {import('../ui/shell.js').Page} */
export function kindsPage() {
  const { isComplete, items } = listableKinds(param('q'));
  const groups = [...groupBy(items, (kind) => kind.group)].sort(([a], [b]) => rank(a) - rank(b) || a.localeCompare(b));
  const link = (/** @type {Kind} */ { id, kind, shortNames }) =>
    h(
      'a',
      { key: id, href: href(['objects', id]) },
      h('span', kind),
      h('span.muted', { 'aria-hidden': true }, shortNames[0]),
    );
  return {
    title: 'All kinds',
    subtitle: isComplete && count(items.length, 'kind'),
    isScoped: true,
    body: [
      h('div.toolbar', searchBox('Filter kinds')),
      groups.length > 0
        ? h(
            'div.kind-groups',
            groups.map(([group, members]) => card(group || 'core', null, h('div.menu', members.map(link)))),
          )
        : h('div.card', isComplete ? empty('search', 'No kind matches') : loading()),
    ],
  };
}

/**
 * Custom groups come first, because no other view shows them. The everyday groups follow.
 * @param {string} group
 */
function rank(group) {
  if (!group.includes('.')) return 1;
  return group.endsWith('.k8s.io') ? 2 : 0;
}
