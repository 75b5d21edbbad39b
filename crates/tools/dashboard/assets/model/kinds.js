// The kinds that the cluster serves, custom ones included.

import { poll } from '../client/poll.js';
import { memo } from '../lib/lists.js';

/** @import {Json} from '../client/http.js' */
/**
 * `id` is the name that kubectl takes, such as `deployments.apps`.
 * @typedef {{id: string, kind: string, group: string, version: string, plural: string, isNamespaced: boolean}} Kind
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

const read = memo((/** @type {Json[]} */ ...lists) => {
  /** @type {Map<string, Kind>} */
  const found = new Map();
  for (const { metadata, versions } of lists.flatMap((list) => list.items ?? [])) {
    const group = metadata?.name ?? '';
    // The preferred version comes first.
    for (const { version, resources } of versions ?? []) {
      for (const { resource: plural, responseKind, scope, verbs } of resources ?? []) {
        const id = kindId({ group, plural });
        if (found.has(id) || !verbs?.includes('watch')) continue;
        found.set(id, {
          id,
          kind: responseKind?.kind ?? plural,
          group,
          version,
          plural,
          isNamespaced: scope === 'Namespaced',
        });
      }
    }
  }
  return [...found.values()].sort((a, b) => a.kind.localeCompare(b.kind));
});
