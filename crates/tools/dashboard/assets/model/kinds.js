// The kinds that the cluster serves, custom ones included.

import { poll } from '../client/poll.js';
import { memo } from '../lib/lists.js';

/** @import {Json} from '../client/http.js' */
/**
 * @typedef {object} Kind
 * @property {string} id The name that kubectl takes, such as `deployments.apps`.
 * @property {string} kind
 * @property {string} group
 * @property {string} version
 * @property {string} plural
 * @property {string[]} shortNames
 * @property {boolean} isNamespaced
 * @property {boolean} hasStatus Whether the status is a subresource, which updates leave alone.
 * @property {boolean} hasScale
 */

const DISCOVERY = {
  accept: 'application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList',
  everyMs: 60_000,
  lingerMs: 60_000,
};

/** @param {{group: string, plural: string}} resource */
export function kindId({ group, plural }) {
  return group ? `${plural}.${group}` : plural;
}

/** The kinds that can be watched, sorted by name; undefined until they are known. */
export function kinds() {
  const [core, named] = ['/api', '/apis'].map((path) => poll(path, DISCOVERY).value);
  return core && named ? read(core, named) : undefined;
}

/** @param {{group: string, plural: string}} resource */
export function findKind(resource) {
  return kinds()?.find(({ id }) => id === kindId(resource));
}

/**
 * The kind of an object that another one refers to.
 * @param {{apiVersion?: string, kind: string}} reference
 */
export function referencedKind({ apiVersion, kind }) {
  const group = apiVersion?.split('/').at(-2) ?? '';
  return kinds()?.find((it) => it.kind === kind && (!apiVersion || it.group === group));
}

const read = memo((/** @type {Json[]} */ ...lists) => {
  /** @type {Map<string, Kind>} */
  const found = new Map();
  for (const { metadata, versions } of lists.flatMap((list) => list.items ?? [])) {
    const group = metadata?.name ?? '';
    // The preferred version comes first.
    for (const { version, resources } of versions ?? []) {
      for (const { resource: plural, responseKind, scope, verbs, shortNames, subresources } of resources ?? []) {
        const id = kindId({ group, plural });
        if (found.has(id) || !verbs?.includes('watch')) continue;
        const has = (/** @type {string} */ name) =>
          Boolean(subresources?.some((/** @type {Json} */ it) => it.subresource === name));
        found.set(id, {
          id,
          kind: responseKind?.kind ?? plural,
          group,
          version,
          plural,
          shortNames: shortNames ?? [],
          isNamespaced: scope === 'Namespaced',
          hasStatus: has('status'),
          hasScale: has('scale'),
        });
      }
    }
  }
  return [...found.values()].sort((a, b) => a.kind.localeCompare(b.kind));
});
