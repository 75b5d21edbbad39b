// Links between the views of objects.

import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { href } from '../lib/router.js';
import { kindId, referencedKind } from '../model/kinds.js';
import { NODES } from '../model/nodes.js';
import { PODS } from '../model/pods.js';
import { WORKLOADS } from '../model/workloads.js';
import { icon } from './icons.js';
import { linkButton } from './parts.js';

/** @import {ResourceName} from '../client/rights.js' */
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
 * The address of an object's page.
 * @param {ResourceName} resource
 * @param {Named} object
 */
export function objectHref(resource, { namespace, name }) {
  const id = kindId(resource);
  if (id === 'nodes') return href(['nodes', name]);
  if (id === 'pods') return podHref({ namespace, name });
  if (WORKLOADS.some((it) => kindId(it) === id)) return applicationHref({ namespace, plural: resource.plural, name });
  return href(['objects', id, namespace, name].filter(Boolean));
}

/**
 * A link to an object's page, or its name if the viewer may not read it.
 * @param {ResourceName} resource
 * @param {Named} object
 */
export function resourceLink(resource, object) {
  const isAllowed = may('get', resource, object.namespace);
  return isAllowed ? h('a', { href: objectHref(resource, object) }, object.name) : object.name;
}

/**
 * A link to the object that an event or an owner reference names, and otherwise its name.
 * @param {Named & {kind: string, apiVersion?: string}} object
 */
export function objectLink({ apiVersion, kind, namespace, name }) {
  if (kind === 'Node') return nodeLink(name);
  if (kind === 'Pod') return h('a', { href: podHref({ namespace, name }) }, name);
  const plural = WORKLOADS.find((workload) => workload.kind === kind)?.plural;
  if (plural) return h('a', { href: applicationHref({ namespace, plural, name }) }, name);
  const found = referencedKind({ apiVersion, kind });
  return found ? resourceLink(found, { namespace: found.isNamespaced ? namespace : '', name }) : name;
}

/**
 * A link that opens an application in a new tab, and tells it nothing about this page.
 * @param {string} url
 */
export function externalLink(url) {
  const label = url.replace(/^http:\/\//, '').replace(/\/$/, '');
  return h(
    'a.external',
    { href: url, target: '_blank', rel: 'noopener noreferrer', title: url },
    h('span', label),
    icon('external'),
  );
}

/** @param {string | undefined} url */
export function openButton(url) {
  return (
    url &&
    h(
      'a.button.primary',
      { href: url, target: '_blank', rel: 'noopener noreferrer', title: url },
      'Open',
      icon('external'),
    )
  );
}

/**
 * @param {ResourceName} resource
 * @param {Named} object
 */
export function yamlButton(resource, { namespace, name }) {
  const target = href(['yaml', kindId(resource), namespace, name].filter(Boolean));
  return may('get', resource, namespace, { name }) && linkButton('code', 'YAML', target);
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
