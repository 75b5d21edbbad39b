// The last hour's usage of an object, and the Ingresses through which an application gets its requests.

import { pathOf } from '../client/live.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { parseTime } from '../lib/time.js';

/** @import {Json} from '../client/http.js' */
/** @import {Resource} from '../client/live.js' */
/** @typedef {{namespace: string, name: string}} Named */
/** @typedef {(number | null)[]} Points */
/**
 * `series` has `cpu` and `memory`, or `requests` and `errors`, or all four for a node.
 * @typedef {{end: number, stepMs: number, nodes: number, missingNodes: number, series: Record<string, Points>}} History
 */

export const INGRESSES = { group: 'networking.k8s.io', version: 'v1', plural: 'ingresses' };
const SERVICES = { group: '', version: 'v1', plural: 'services' };

/** Nodes take a sample this often. */
const SAMPLE_MS = 15_000;
const ROUTES_MS = 30_000;

/**
 * @param {Resource} resource
 * @param {Named} object
 */
function objectPath(resource, { namespace, name }) {
  return `${pathOf(resource, namespace)}/${encodeURIComponent(name)}`;
}

/**
 * @param {Resource} resource
 * @param {Named} object
 * @returns {{history?: History, error?: string} | undefined} Undefined unless the viewer may get the object.
 */
export function usageHistory(resource, object) {
  if (!may('get', resource, object.namespace, { name: object.name })) return undefined;
  const { value, error } = poll(`${objectPath(resource, object)}?usage=true`, { everyMs: SAMPLE_MS, isOptional: true });
  if (!value) return { error: error?.message };
  // An older replica ignores the parameter, and returns the object.
  if (value.kind !== 'UsageHistory') return { error: 'This replica keeps no history. Run kontiki upgrade.' };
  return { history: { ...value, end: parseTime(value.end), stepMs: value.stepSeconds * 1000 } };
}

/**
 * The names of the Ingresses that lead to a pod or workload. Empty unless the viewer may list Ingresses and Services.
 * @param {Resource} resource
 * @param {Named} object
 */
export function ingressesOf(resource, object) {
  const options = { everyMs: ROUTES_MS, lingerMs: ROUTES_MS, isOptional: true };
  /** @type {(kind: Resource) => Json[]} */
  const list = (kind) =>
    (may('list', kind, object.namespace) && poll(pathOf(kind, object.namespace), options).value?.items) || [];
  const ingresses = list(INGRESSES);
  if (ingresses.length === 0) return [];
  const found = poll(objectPath(resource, object), options).value;
  const pod = found?.spec?.jobTemplate?.spec.template ?? found?.spec?.template ?? found;
  return ingressesTo(pod?.metadata?.labels ?? {}, list(SERVICES), ingresses);
}

/**
 * @param {Record<string, string>} labels A pod's.
 * @param {Json[]} services
 * @param {Json[]} ingresses
 * @returns {string[]}
 */
export function ingressesTo(labels, services, ingresses) {
  const selects = (/** @type {Json} */ { spec }) => {
    const terms = Object.entries(spec.selector ?? {});
    return terms.length > 0 && terms.every(([key, value]) => labels[key] === value);
  };
  const names = new Set(services.filter(selects).map(({ metadata }) => metadata.name));
  const leadsThere = (/** @type {Json} */ { spec }) => {
    /** @type {Json[]} */
    const paths = (spec.rules ?? []).flatMap((/** @type {Json} */ rule) => rule.http?.paths ?? []);
    return [spec.defaultBackend, ...paths.map((path) => path.backend)].some((it) => names.has(it?.service?.name));
  };
  return ingresses.filter(leadsThere).map(({ metadata }) => metadata.name);
}

/**
 * Adds up series of the same length. A point that all of them lack stays null.
 * @param {Points[]} all
 * @returns {Points}
 */
export function sumPoints(all) {
  return all.reduce((sums, points) => sums.map((sum, at) => (points[at] === null ? sum : (sum ?? 0) + points[at])));
}
