// What applying a manifest would do, and what it has done.

import { h } from '../lib/dom.js';
import { count, number } from '../lib/format.js';
import { diffList } from '../ui/diff.js';
import { badge, failure, note } from '../ui/parts.js';

/** @import {Applied, Change, Plan} from '../client/endpoints.js' */
/** @import {Tone} from '../model/objects.js' */

/** @type {Record<Change['action'], {status: string, tone: Tone, total: string}>} */
const ACTIONS = {
  create: { status: 'Create', tone: 'ok', total: 'to create' },
  update: { status: 'Update', tone: 'busy', total: 'to update' },
  none: { status: 'Unchanged', tone: 'idle', total: 'unchanged' },
  refused: { status: 'Refused', tone: 'bad', total: 'refused' },
};
const MAX_NAMED_NODES = 12;

/** @param {Plan} plan */
export function planReport({ changes, pods, preempted, quota, notes }) {
  const totals = Object.entries(ACTIONS).flatMap(([action, { total }]) => {
    const size = changes.filter((change) => change.action === action).length;
    return size > 0 ? [`${number(size)} ${total}`] : [];
  });
  return [
    h('p.strong', totals.join(', ') || 'The text holds no objects'),
    preempted.length > 0 && note('warn', `Would evict ${preempted.join(', ')}`),
    quota.map((text) => note('warn', text)),
    h(
      'ul.changes',
      changes.map((change) =>
        changeItem(
          change,
          pods.find(({ object }) => object === change.object),
        ),
      ),
    ),
    notes.map((text) => h('p.sub.prose', text)),
  ];
}

/**
 * @param {Change} change
 * @param {Plan['pods'][number] | undefined} pods
 */
function changeItem({ object, action, reason, checked, differences, warnings }, pods) {
  const nodes = Object.entries(pods?.nodes ?? {});
  const named = nodes.slice(0, MAX_NAMED_NODES).map(([node, size]) => h('span.tag', `${number(size)} on ${node}`));
  return h(
    'li.stack',
    h('div.row.spread', h('span.strong', object), badge(ACTIONS[action])),
    reason && note('bad', reason),
    !checked && h('p.sub.prose', 'Not fully validated, because it needs an earlier object of this plan.'),
    warnings.map((text) => note('warn', text)),
    diffList(differences),
    nodes.length > 0 &&
      h(
        'p.muted',
        'New pods:',
        named,
        nodes.length > named.length && ` and on ${count(nodes.length - named.length, 'more node')}`,
      ),
    Object.entries(pods?.waiting ?? {}).map(([why, size]) => note('warn', `${count(size, 'pod')} would wait: ${why}`)),
  );
}

/** @param {Applied} result */
export function appliedReport({ applied, error }) {
  const item = (/** @type {Applied['applied'][number]} */ { object, outcome }) =>
    h(
      'li.row.spread',
      h('span.strong', object),
      badge({ status: outcome, tone: outcome === 'unchanged' ? 'idle' : 'ok' }),
    );
  return [
    error
      ? failure(`Applied ${count(applied.length, 'object')}, but not all: ${error}`)
      : note('ok', `Applied ${count(applied.length, 'object')}.`),
    applied.length > 0 && h('ul.changes', applied.map(item)),
  ];
}
