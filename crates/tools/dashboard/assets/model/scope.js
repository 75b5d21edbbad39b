// The namespace that the viewer has selected. Each tab remembers its own.

import { live } from '../client/live.js';
import { may } from '../client/rights.js';
import { session } from '../client/session.js';
import { readMetadata } from './objects.js';
import { PODS } from './pods.js';

const NAMESPACES = { group: '', version: 'v1', plural: 'namespaces', read: readMetadata };
const STORAGE_KEY = 'kontiki.namespace';

let selected = sessionStorage.getItem(STORAGE_KEY) ?? '';

/** Whether the viewer may look at all namespaces together; undefined until that is known. */
export function maySeeAll() {
  return may('list', PODS, '');
}

/** The selected namespace; empty for all. */
export function scope() {
  return selected || (maySeeAll() ? '' : session.namespace);
}

/** The namespace of objects that name none. */
export function defaultNamespace() {
  return scope() || session.namespace;
}

/** @param {string} namespace */
export function setScope(namespace) {
  selected = namespace;
  sessionStorage.setItem(STORAGE_KEY, namespace);
}

export function namespaces() {
  return live(NAMESPACES, '');
}
