// Links between the views of objects.

import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { href } from '../lib/router.js';
import { kindId } from '../model/kinds.js';
import { NODES } from '../model/nodes.js';
import { PODS } from '../model/pods.js';
import { WORKLOADS } from '../model/workloads.js';
import { linkButton } from './parts.js';

/** @typedef {{namespace: string, name: string}} Named */

/** @param {Named} pod */
export function podHref({ namespace, name }) {
  return href(['pods', namespace, name]);
}

/** @param {Named & {plural: string}} workload */
export function applicationHref({ namespace, plural, name }) {
  return href(['applications', namespace, plural, name]);
}

/** @param {string} name */
export function nodeLink(name) {
  return name && may('list', NODES, '') ? h('a', { href: href(['nodes', name]) }, name) : name;
}

/**
 * A link to any object that has a view, and otherwise its name.
 * @param {Named & {kind: string}} object
 */
export function objectLink({ kind, namespace, name }) {
  if (kind === 'Node') return nodeLink(name);
  if (kind === 'Pod') return h('a', { href: podHref({ namespace, name }) }, name);
  const plural = WORKLOADS.find((workload) => workload.kind === kind)?.plural;
  return plural ? h('a', { href: applicationHref({ namespace, plural, name }) }, name) : name;
}

/** @param {string} namespace */
export function mayReadLogs(namespace) {
  return may('get', PODS, namespace, { subresource: 'log' });
}

/**
 * @param {string} namespace
 * @param {string} id `PLURAL/NAME` of a pod or a workload.
 */
export function logsHref(namespace, id) {
  return href(['logs'], { of: `${namespace}/${id}` });
}

/**
 * @param {string} namespace
 * @param {string} id `PLURAL/NAME` of a pod or a workload.
 */
export function logsButton(namespace, id) {
  return mayReadLogs(namespace) && linkButton('logs', 'Logs', logsHref(namespace, id));
}

/**
 * @param {{group: string, plural: string}} resource
 * @param {Named} object
 */
export function historyButton(resource, { namespace, name }) {
  const target = href(['history'], { kind: kindId(resource), namespace, name });
  return may('watch', resource, namespace) && linkButton('history', 'History', target);
}
