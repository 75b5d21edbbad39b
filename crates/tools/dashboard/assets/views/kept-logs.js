// The logs that nodes have kept of failed and deleted pods: their list, and those of one pod.

import { pathOf } from '../client/live.js';
import { CONTROLS } from '../client/log-stream.js';
import { poll } from '../client/poll.js';
import { h } from '../lib/dom.js';
import { download } from '../lib/download.js';
import { count, number } from '../lib/format.js';
import { href, queryString } from '../lib/router.js';
import { PODS } from '../model/pods.js';
import { button } from '../ui/controls.js';
import { icon } from '../ui/icons.js';
import { mayReadLogs } from '../ui/links.js';
import { age, badge, card, empty, failure, forbidden, loading } from '../ui/parts.js';
import { table } from '../ui/table.js';

/** @typedef {{container: string, attempt: number, exitCode: number, isOutOfMemory: boolean, hasFailed: boolean, finishedUnixMs: number, log?: string}} Run */
/** @typedef {{uid: string, name: string, node: string, endedUnixMs: number, hasFailed: boolean, reason: string, runs: Run[]}} KeptPod */
/** @typedef {{items: KeptPod[], omitted: number, missingNodes: number}} KeptLogList */

/** Stands for all pods of a namespace. */
const ANY_POD = '-';
/** Each request asks all nodes. */
const REFRESH_MS = 15_000;
const MAX_ROWS = 20;

/**
 * @param {string} namespace
 * @param {string} pod
 * @param {string[][]} parameters
 * @returns {import('../client/poll.js').Poll<KeptLogList>}
 */
function keptLogs(namespace, pod, parameters) {
  const query = new URLSearchParams([['kept', 'true'], ...parameters]);
  const path = `${pathOf(PODS, namespace)}/${encodeURIComponent(pod)}/log?${query}`;
  return poll(path, { everyMs: REFRESH_MS, isOptional: true });
}

/**
 * The kept pods of a namespace, of one name or of some workloads; nothing if there are none.
 * @param {string} namespace
 * @param {{pod?: string, workloads?: string[]}} [filter] Each workload as `Kind/NAME`.
 */
export function keptLogsCard(namespace, { pod = ANY_POD, workloads = [] } = {}) {
  if (!namespace || !mayReadLogs(namespace)) return false;
  const parameters = workloads.map((it) => ['workload', it]);
  const { value } = keptLogs(namespace, pod, parameters);
  if (!value || value.items.length === 0) return false;
  const address = (/** @type {KeptPod} */ { name, uid, node }) =>
    href(['logs'], { of: `${namespace}/pods/${name}`, kept: uid, node });
  /** @type {import('../ui/table.js').Column<KeptPod>[]} */
  const columns = [
    { title: 'Pod', cell: (it) => h('a.strong', { href: address(it) }, it.name) },
    { title: 'Result', width: '14rem', cell: (it) => badge(resultOf(it)) },
    { title: 'Node', width: '20%', cell: (it) => it.node },
    { title: 'Ended', width: '8rem', class: 'number muted', cell: (it) => age(it.endedUnixMs, ' ago') },
  ];
  const total = value.items.length + value.omitted;
  const { missingNodes } = value;
  return card(
    'Logs of ended pods',
    h('span.muted', total > MAX_ROWS ? `${MAX_ROWS} of ${number(total)}` : number(total)),
    table(columns, value.items.slice(0, MAX_ROWS), (it) => it.uid),
    missingNodes > 0 && h('footer', h('p.muted', `Logs on ${count(missingNodes, 'node')} could not be listed.`)),
  );
}

/**
 * @param {KeptPod} pod
 * @returns {import('../model/pods.js').State}
 */
function resultOf({ hasFailed, reason, runs: [run] }) {
  if (!hasFailed) return { status: 'Ended', tone: 'idle' };
  return { status: reason || (run?.isOutOfMemory ? 'OOMKilled' : `Exit code ${run?.exitCode}`), tone: 'bad' };
}

/**
 * A card for each run of one kept pod.
 * @param {string} namespace
 * @param {string} name
 * @param {{uid: string, node: string}} identity
 */
export function keptLogCards(namespace, name, identity) {
  const isAllowed = mayReadLogs(namespace);
  if (!isAllowed) return h('div.card', isAllowed === false ? forbidden('logs') : loading());
  const { value, error } = keptLogs(namespace, name, [...new URLSearchParams(queryString(identity))]);
  if (!value) return failure(error?.message) || h('div.card', loading());
  const [pod] = value.items;
  if (!pod) {
    const why = value.missingNodes > 0 ? 'The node does not answer.' : 'The node no longer keeps the log.';
    return h('div.card', empty('logs', 'The log is not available', why));
  }
  return pod.runs.map(({ container, attempt, exitCode, hasFailed, finishedUnixMs, log }) => {
    const title = `${container}, run ${attempt + 1}`;
    const save = () => download(`${name}-${container}-${attempt + 1}.log`, [log ?? '']);
    const aside = h(
      'div.row',
      h('span.muted', age(finishedUnixMs, ' ago')),
      badge({ status: `Exit code ${exitCode}`, tone: hasFailed ? 'bad' : 'idle' }),
      log && button([icon('down'), 'Download'], save),
    );
    const none = empty('logs', log === undefined ? 'The node could not read this log' : 'No output was kept');
    return card(title, aside, log ? h('pre.value', { tabindex: 0 }, log.replace(CONTROLS, '')) : none);
  });
}
