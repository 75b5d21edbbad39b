// Finds the object that an address names, for its page and for its YAML.

import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { kindId, kinds } from '../model/kinds.js';
import { isGatewayRoute } from '../model/network.js';
import { WORKLOADS } from '../model/workloads.js';
import { empty, failure, forbidden, loading } from '../ui/parts.js';
import { isUsedByPods } from './references.js';

/** @import {ApiError} from '../client/http.js' */
/** @import {Child} from '../lib/dom.js' */
/** @import {Kind} from '../model/kinds.js' */

/**
 * The section that lists a kind, if it has one of its own.
 * @param {Kind} kind
 */
export function sectionOf(kind) {
  if (kind.id === 'ingresses.networking.k8s.io' || isGatewayRoute(kind)) return 'ingresses';
  if (WORKLOADS.some((it) => kindId(it) === kind.id)) return 'applications';
  return isUsedByPods(kind) || ['services', 'pods', 'nodes'].includes(kind.id) ? kind.id : undefined;
}

/**
 * Finds the object that an address names, as `[NAMESPACE/]NAME`. Without a `kind`, the `placeholder`
 * says why there is nothing to show.
 * @param {string} id The kind's.
 * @param {string[]} names
 * @returns {{namespace: string, name: string, kind?: Kind, placeholder?: Child}}
 */
export function locate(id, names) {
  const [name = '', namespace = ''] = [...names].reverse();
  const refuse = (/** @type {Child} */ why) => ({ namespace, name, placeholder: h('div.card', why) });
  const kind = kinds()?.find((it) => it.id === id);
  if (!kind) return refuse(kinds() ? empty('search', 'The cluster has no such kind') : loading());
  // In a URL, these names would select another object.
  const isValid = names.length === (kind.isNamespaced ? 2 : 1) && !names.some((it) => /^\.{0,2}$|\//.test(it));
  if (!isValid) return refuse(empty('search', 'There is no view at this address'));
  const isAllowed = may('get', kind, namespace, { name });
  return isAllowed ? { namespace, name, kind } : refuse(isAllowed === false ? forbidden(kind.plural) : loading());
}

/**
 * What to show in place of an object that has not been read.
 * @param {Kind} kind
 * @param {ApiError | undefined} error
 */
export function unread(kind, error) {
  if (error?.code === 404)
    return h('div.card', empty('search', `There is no such ${kind.kind}`, 'It may have been deleted.'));
  return failure(error?.message) || h('div.card', loading());
}
