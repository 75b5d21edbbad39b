// Links between pods or applications and the ConfigMaps, Secrets and volume claims that they use.

import { h } from '../lib/dom.js';
import { memo } from '../lib/lists.js';
import { live } from '../client/live.js';
import { applications } from '../model/applications.js';
import { PODS } from '../model/pods.js';
import { applicationHref, podHref, resourceLink } from '../ui/links.js';

/** @import {Application} from '../model/applications.js' */
/** @import {Pod} from '../model/pods.js' */

/** @type {Record<string, string>} */
const NOUNS = { configmaps: 'ConfigMap', secrets: 'Secret', persistentvolumeclaims: 'claim' };
const MAX_LINKS = 6;

/** @param {{plural: string, group: string}} kind */
export function isUsedByPods({ group, plural }) {
  return !group && plural in NOUNS;
}

/**
 * The claims of a StatefulSet are only named by its pods.
 * @param {Application | Pod} user
 */
function allReferences(user) {
  return new Set([user, ...('pods' in user ? user.pods : [])].flatMap(({ references }) => references));
}

/**
 * Links to the first few items, and the number of the others.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => import('../lib/dom.js').Child} link
 */
function abridged(items, link) {
  return (
    items.length > 0 && [
      items.slice(0, MAX_LINKS).map(link),
      items.length > MAX_LINKS && h('p.sub', `and ${items.length - MAX_LINKS} more`),
    ]
  );
}

/** @param {Application | Pod} user */
export function referenceLinks(user) {
  const link = (/** @type {string} */ reference) => {
    const [plural, name] = reference.split('/');
    return h(
      'p',
      resourceLink({ group: '', plural }, { namespace: user.namespace, name }),
      h('span.aside', NOUNS[plural]),
    );
  };
  return abridged([...allReferences(user)], link);
}

const usersByObject = memo((/** @type {Application[]} */ apps, /** @type {Pod[]} */ pods) => {
  /** @type {Map<string, (Application | Pod)[]>} */
  const users = new Map();
  const owned = new Set(apps.flatMap((app) => app.pods));
  for (const user of [...apps.filter((app) => !app.cronJob), ...pods.filter((pod) => !owned.has(pod))]) {
    for (const reference of allReferences(user)) {
      const key = `${user.namespace}/${reference}`;
      if (!users.get(key)?.push(user)) users.set(key, [user]);
    }
  }
  return users;
});

/**
 * Returns a function that links to the applications and other pods that use an object.
 * @param {string} plural
 * @param {string} scope The namespace of the objects; empty for all.
 */
export function userLinks(plural, scope) {
  const users = usersByObject(applications(scope).items, live(PODS, scope).items);
  const link = (/** @type {Application | Pod} */ user) =>
    h('p', h('a', { href: 'plural' in user ? applicationHref(user) : podHref(user) }, user.name));
  return (/** @type {{namespace: string, name: string}} */ { namespace, name }) =>
    abridged(users.get(`${namespace}/${plural}/${name}`) ?? [], link);
}
