// The last hour's usage of an object, and the routes through which an application gets its requests.

import { objectPath } from '../client/objects.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { parseTime } from '../lib/time.js';
import { selects } from './network.js';

/** @import {Resource} from '../client/live.js' */
/** @import {Route, Service} from './network.js' */
/** @typedef {{namespace: string, name: string}} Named */
/** @typedef {(number | null)[]} Points */
/**
 * `series` has `cpu` and `memory`, or `requests` and `errors`, or all four for a node.
 * @typedef {{end: number, stepMs: number, nodes: number, missingNodes: number, series: Record<string, Points>}} History
 */

/** Nodes take a sample this often. */
const SAMPLE_MS = 15_000;
/** The kinds of routes whose requests are counted. */
export const COUNTED_ROUTES = new Set(['Ingress', 'HTTPRoute', 'GRPCRoute']);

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
 * The Ingresses and routes that send requests to pods with these labels.
 * @param {string} namespace
 * @param {Record<string, string>} labels
 * @param {Service[]} services
 * @param {Route[]} routes
 */
export function routesTo(namespace, labels, services, routes) {
  const names = new Set(services.filter((it) => selects(it, namespace, labels)).map(({ name }) => name));
  const leadsThere = (/** @type {Route} */ { rules }) =>
    rules.some(({ backends }) => backends.some((it) => it.namespace === namespace && names.has(it.name)));
  return routes.filter((route) => COUNTED_ROUTES.has(route.kind) && leadsThere(route));
}

/**
 * Adds up series of the same length. A point that all of them lack stays null.
 * @param {Points[]} all
 * @returns {Points}
 */
export function sumPoints(all) {
  return all.reduce((sums, points) => sums.map((sum, at) => (points[at] === null ? sum : (sum ?? 0) + points[at])));
}
