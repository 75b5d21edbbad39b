// The viewer's rights. The page asks before it reads or offers anything, so that a user with few
// rights sees no errors.

import { poll } from './poll.js';
import { session } from './session.js';

/** @typedef {{group: string, plural: string}} ResourceName */

const REVIEWS = '/apis/authorization.k8s.io/v1';
const RECHECK_MS = 60_000;

/**
 * @param {string} kind
 * @param {object} spec
 */
function review(kind, spec) {
  const body = { apiVersion: 'authorization.k8s.io/v1', kind, spec };
  return poll(`${REVIEWS}/${kind.toLowerCase()}s`, { body, everyMs: RECHECK_MS, lingerMs: RECHECK_MS });
}

/**
 * @param {string} verb
 * @param {ResourceName} resource
 * @param {string} namespace Empty for all namespaces.
 * @param {{name?: string, subresource?: string}} [object]
 * @returns {boolean | undefined} Undefined until the answer has arrived.
 */
export function may(verb, { group, plural }, namespace, object) {
  if (session.user?.isAdmin) return true;
  const resourceAttributes = { verb, group, resource: plural, namespace, ...object };
  const { value, error } = review('SelfSubjectAccessReview', { resourceAttributes });
  return error && !error.isTransient ? false : value?.status.allowed;
}

/**
 * Whether the viewer may apply objects of any kind.
 * @param {string} namespace
 */
export function mayApply(namespace) {
  if (session.user?.isAdmin) return true;
  const status = review('SelfSubjectRulesReview', { namespace }).value?.status;
  /** @type {{verbs: string[]}[]} */
  const rules = status?.resourceRules ?? [];
  return status && (status.incomplete || rules.some(({ verbs }) => verbs.includes('patch') || verbs.includes('*')));
}

/**
 * Like `may`, for a path that is no resource.
 * @param {string} verb
 * @param {string} path
 * @returns {boolean | undefined}
 */
export function mayRequest(verb, path) {
  if (session.user?.isAdmin) return true;
  return review('SelfSubjectAccessReview', { nonResourceAttributes: { verb, path } }).value?.status.allowed;
}
