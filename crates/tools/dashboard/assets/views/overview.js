// The first view: the health of the cluster, what it runs, and what needs attention.

import { health } from '../client/endpoints.js';
import { live } from '../client/live.js';
import { session } from '../client/session.js';
import { h } from '../lib/dom.js';
import { count, number } from '../lib/format.js';
import { groupBy } from '../lib/lists.js';
import { href } from '../lib/router.js';
import { applications } from '../model/applications.js';
import { NODES, nodeUsage } from '../model/nodes.js';
import { PODS } from '../model/pods.js';
import { maySeeAll, scope } from '../model/scope.js';
import { applicationHref, podHref } from '../ui/links.js';
import { badge, card, empty, failure, forbidden, loading, note } from '../ui/parts.js';
import { slice, table } from '../ui/table.js';
import { usageMeters } from '../ui/usage.js';
import { checks, checkTile, replicaCard } from './health.js';

/** @import {Live} from '../client/live.js' */
/** @import {Application} from '../model/applications.js' */
/** @import {Node} from '../model/nodes.js' */
/** @import {Tone} from '../model/objects.js' */
/** @import {Pod} from '../model/pods.js' */
/** @typedef {{uid: string, name: string, where: string, href: string, status: string, tone: Tone, text: string}} Concern */

const MAX_CONCERNS = 8;
/** @type {[Tone, string][]} */
const TONES = [
  ['ok', 'healthy'],
  ['busy', 'starting'],
  ['warn', 'impaired'],
  ['bad', 'failing'],
  ['idle', 'inactive'],
];

/** @returns {import('../ui/shell.js').Page} */
export function overviewPage() {
  const control = session.user?.isAdmin ? health() : undefined;
  const [nodes, apps, pods] = [live(NODES, ''), applications(scope()), live(PODS, scope())];
  const lists = [nodes, apps, pods];
  const page = { title: 'Overview', isScoped: true };
  if (!control && lists.every(({ state }) => state === 'forbidden'))
    return { ...page, body: h('div.card', forbidden('anything')) };

  const isLoading = lists.some(({ state }) => state === 'loading');
  const concerns = findConcerns(nodes.items, apps.items, pods.items);
  const report = control?.value;
  return {
    ...page,
    subtitle: control ? 'The control plane, and what runs on it' : 'What runs in the cluster',
    body: [
      control && h('div.tiles', report ? checks(report).map(checkTile) : h('div.tile', loading())),
      !control?.error?.isTransient && failure(control?.error?.message),
      report?.notes.map((text) => note('idle', text)),
      lists.map(({ state, error }) => state === 'failed' && failure(error)),
      h(
        'div.tiles',
        tally('Applications', 'applications', apps),
        tally('Pods', 'pods', pods),
        tally('Nodes', 'nodes', nodes),
      ),
      concernCard(concerns, isLoading),
      h('div.columns', nodes.items.length > 0 && capacityCard(nodes.items), report && replicaCard(report)),
    ],
  };
}

/**
 * @param {string} title
 * @param {string} section
 * @param {Live<{tone: Tone}>} list
 */
function tally(title, section, { state, items }) {
  if (state === 'forbidden' || state === 'failed') return false;
  const byTone = groupBy(items, (item) => item.tone);
  const parts = TONES.map(([tone, label]) => ({ tone, label, size: byTone.get(tone)?.length ?? 0 })).filter(
    ({ size }) => size > 0,
  );
  return h(
    'a.tile',
    { key: section, href: href([section]), 'aria-busy': state === 'loading' },
    h(
      'div.row.spread',
      h('h2', title),
      h('p.value', state === 'loading' && items.length === 0 ? '–' : number(items.length)),
    ),
    h(
      'div.shares',
      { 'aria-hidden': true },
      parts.map(({ tone, size }) => h('i', { key: tone, class: tone, vars: { share: size } })),
    ),
    h(
      'p.legend',
      parts.map(({ tone, label, size }) => h('span', { key: tone, class: tone }, `${number(size)} ${label} `)),
    ),
  );
}

/**
 * Failures come first.
 * @param {Node[]} nodes
 * @param {Application[]} apps
 * @param {Pod[]} pods
 * @returns {Concern[]}
 */
function findConcerns(nodes, apps, pods) {
  const owned = new Set(apps.flatMap((app) => app.pods));
  const concerns = [
    ...nodes
      .filter((node) => node.problem)
      .map((node) => ({ ...node, where: 'Node', href: href(['nodes', node.name]), text: node.problem })),
    ...apps.filter((app) => app.problem).map((app) => concern(app, app.kind, applicationHref(app))),
    ...pods.filter((pod) => pod.problem && !owned.has(pod)).map((pod) => concern(pod, 'Pod', podHref(pod))),
  ];
  return concerns.sort((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'));
}

/**
 * @param {Pod | Application} object
 * @param {string} kind
 * @param {string} href
 * @returns {Concern}
 */
function concern({ uid, name, namespace, status, tone, problem }, kind, href) {
  return { uid, name, status, tone, href, where: `${kind} in ${namespace}`, text: problem?.text ?? '' };
}

/**
 * @param {Concern[]} concerns
 * @param {boolean} isLoading
 */
function concernCard(concerns, isLoading) {
  if (concerns.length === 0)
    return card('Needs attention', null, isLoading ? loading() : empty('ok', 'Nothing needs attention'));
  /** @type {import('../ui/table.js').Column<Concern>[]} */
  const columns = [
    { title: 'Name', width: '24%', cell: (it) => [h('a.strong', { href: it.href }, it.name), h('p.sub', it.where)] },
    { title: 'Status', width: '14rem', cell: badge },
    { title: 'Newest error', class: 'prose', cell: (it) => h('p.clamp', { title: it.text }, it.text) },
  ];
  const total =
    concerns.length > MAX_CONCERNS ? `${MAX_CONCERNS} of ${number(concerns.length)}` : number(concerns.length);
  return card(
    'Needs attention',
    h('span.muted', total),
    table(columns, slice(concerns, 0, MAX_CONCERNS), (it) => it.uid),
  );
}

/** @param {Node[]} nodes */
function capacityCard(nodes) {
  const pods = maySeeAll() ? live(PODS, '').items.filter((pod) => pod.node && !pod.isFinished) : undefined;
  return card(
    'Capacity',
    h('span.muted', count(nodes.length, 'node')),
    h('div.padded', usageMeters(nodes, pods, nodeUsage())),
  );
}
