// The live objects that the viewer may see.

import { use } from '../lib/pool.js';
import { Collection } from './collection.js';
import { may } from './rights.js';

/** @import {Item} from './collection.js' */
/** @import {Json} from './http.js' */
/** @typedef {{group: string, version: string, plural: string}} Resource */
/**
 * While the state is `loading`, the items may be incomplete.
 * @template T
 * @typedef {{state: 'loading' | 'ready' | 'forbidden' | 'failed', items: T[], error?: string}} Live
 */

const LINGER_MS = 120_000;
/** @type {never[]} */
const NONE = [];

/**
 * @param {Resource} resource
 * @param {string} namespace Empty for all namespaces.
 */
export function pathOf({ group, version, plural }, namespace) {
  const prefix = group ? `/apis/${group}/${version}` : `/api/${version}`;
  return namespace ? `${prefix}/namespaces/${encodeURIComponent(namespace)}/${plural}` : `${prefix}/${plural}`;
}

/**
 * A field selector's term.
 * @param {string} field
 * @param {string} value
 */
export function fieldIs(field, value) {
  return `${field}=${value.replace(/[\\,=]/g, '\\$&')}`;
}

/**
 * All namespaces share one watch if the viewer's rights allow it, so that changing the namespace loads nothing.
 * @template {Item} T
 * @param {Resource & {read(object: Json): T}} resource
 * @param {string} namespace Empty for all namespaces.
 * @param {string} [fieldSelector]
 * @returns {Live<T>}
 */
export function live(resource, namespace, fieldSelector = '') {
  const scope = may('list', resource, '') === false ? namespace : '';
  const [mayList, mayWatch] = ['list', 'watch'].map((verb) => may(verb, resource, scope));
  if (mayList === false) return { state: 'forbidden', items: NONE };
  if (mayList === undefined || mayWatch === undefined) return { state: 'loading', items: NONE };

  const path = pathOf(resource, scope);
  const open = () => new Collection({ path, fieldSelector, mayWatch, read: resource.read });
  const collection = use(`watch ${path} ${fieldSelector} ${mayWatch}`, open, LINGER_MS);
  const { error } = collection;
  if (error) return { state: error.code === 403 ? 'forbidden' : 'failed', items: NONE, error: error.message };
  return { state: collection.isComplete ? 'ready' : 'loading', items: collection.items(namespace) };
}
