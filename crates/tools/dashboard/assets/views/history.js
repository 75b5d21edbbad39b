// Selects the object whose history is shown. The parameters `kind`, `namespace` and `name` identify
// the object.

import { pathOf } from '../client/live.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { search } from '../lib/lists.js';
import { href, param, setParams } from '../lib/router.js';
import { kinds } from '../model/kinds.js';
import { readMetadata } from '../model/objects.js';
import { defaultNamespace, scope } from '../model/scope.js';
import { onSubmit, searchBox, select } from '../ui/controls.js';
import { empty, failure, forbidden, loading } from '../ui/parts.js';
import { slice } from '../ui/table.js';
import { timeline } from './timeline.js';

/** @import {Kind} from '../model/kinds.js' */

const DEFAULT_KIND = 'deployments.apps';
const MAX_LISTED = 500;
const MAX_SHOWN = 50;
const METADATA_ONLY = 'application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1';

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
  const isAllowed = may('list', kind, within);
  if (!isAllowed) return isAllowed === false ? h('div.card', forbidden(kind.plural)) : loading();

  const { value, error } = poll(`${pathOf(kind, within)}?limit=${MAX_LISTED}`, {
    everyMs: 5000,
    accept: METADATA_ONLY,
  });
  if (!value) return error && !error.isTransient ? failure(error.message) : loading();
  /** @type {ReturnType<typeof readMetadata>[]} */
  const objects = (value.items ?? []).map(readMetadata);
  const found = search(objects, param('q'), ({ namespace, name }) => `${namespace}/${name}`);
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
  const hasMore = found.length > MAX_SHOWN || value.metadata.continue;
  return h(
    'nav.menu',
    { 'aria-label': 'Objects' },
    links,
    hasMore && h('p.sub', 'There are more. Type a name and press Enter.'),
  );
}
