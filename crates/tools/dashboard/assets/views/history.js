// Selects the object whose history is shown. The parameters `kind`, `namespace` and `name` identify
// the object.

import { h } from '../lib/dom.js';
import { search } from '../lib/lists.js';
import { href, param, setParams } from '../lib/router.js';
import { kinds } from '../model/kinds.js';
import { defaultNamespace, scope } from '../model/scope.js';
import { objectTable } from '../model/tables.js';
import { onSubmit, searchBox, select } from '../ui/controls.js';
import { empty, loading, unavailable } from '../ui/parts.js';
import { slice } from '../ui/table.js';
import { timeline } from './timeline.js';

/** @import {Kind} from '../model/kinds.js' */

const DEFAULT_KIND = 'deployments.apps';
const MAX_SHOWN = 50;

/** @returns {import('../ui/shell.js').Page} */
export function historyPage() {
  const page = { title: 'History', subtitle: 'What changed in an object, and the way back', isScoped: true };
  const all = kinds();
  if (!all) return { ...page, body: h('div.card', loading()) };

  const id = param('kind') || DEFAULT_KIND;
  const kind = all.find((it) => it.id === id);
  const isAmbiguous = (/** @type {Kind} */ it) => all.some((other) => other !== it && other.kind === it.kind);
  /** @type {import('../ui/controls.js').Choice[]} */
  const choices = all.map((it) => [it.id, it.group && isAmbiguous(it) ? `${it.kind} (${it.group})` : it.kind]);
  const picker = select('Kind', id, choices, (kind) => setParams({ kind, namespace: '', name: '', q: '' }));
  if (!kind)
    return {
      ...page,
      body: [h('div.toolbar', picker), h('div.card', empty('search', 'The cluster has no such kind'))],
    };

  const [name, namespace] = [param('name'), kind.isNamespaced ? param('namespace') || defaultNamespace() : ''];
  const prompt = empty('history', 'Select an object', 'For one that has been deleted, type its name and press Enter.');
  const onsubmit = onSubmit(() => setParams(typedName()));
  return {
    ...page,
    body: h(
      'div.split',
      h('div.stack', picker, h('form', { onsubmit }, searchBox('Name')), objectList(kind, namespace)),
      name ? timeline(kind, namespace, name) : h('div.card', prompt),
    ),
  };
}

/** The text filter, read as `NAME` or `NAMESPACE/NAME`. */
function typedName() {
  const [name, namespace = ''] = param('q').trim().split('/').reverse();
  return { name, namespace };
}

/**
 * @param {Kind} kind
 * @param {string} selectedNamespace
 */
function objectList(kind, selectedNamespace) {
  const within = kind.isNamespaced ? scope() : '';
  const objects = objectTable(kind, within);
  const placeholder = unavailable(objects, kind.plural);
  if (placeholder) return h('div.card', placeholder);

  const found = search(objects.items, param('q'), ({ namespace, name }) => `${namespace}/${name}`);
  const links = slice(found, 0, MAX_SHOWN).map(({ uid, namespace, name }) => {
    const isCurrent = name === param('name') && namespace === selectedNamespace;
    const target = href(['history'], { kind: kind.id, namespace, name, q: param('q') });
    return h(
      'a',
      { key: uid, 'data-key': uid, href: target, 'aria-current': isCurrent },
      h('span', name),
      !within && h('span.muted', namespace),
    );
  });
  const hasMore = found.length > MAX_SHOWN || objects.isPartial;
  return h(
    'nav.menu',
    { 'aria-label': 'Objects' },
    links,
    hasMore && h('p.sub', 'There are more. Type a name and press Enter.'),
  );
}
