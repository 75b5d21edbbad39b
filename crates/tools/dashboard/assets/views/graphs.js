// The card with the last hour's CPU, memory, requests and errors of a node, pod, application or Ingress.

import { live } from '../client/live.js';
import { h } from '../lib/dom.js';
import { bytes, cores, count, number } from '../lib/format.js';
import { routes, SERVICES } from '../model/network.js';
import { routesTo, sumPoints, usageHistory } from '../model/usage-history.js';
import { chart, roundUpBytes, roundUpDecimal } from '../ui/chart.js';
import { card, empty, loading } from '../ui/parts.js';

/** @import {Amounts} from '../model/objects.js' */
/** @import {History, Named, Points} from '../model/usage-history.js' */
/** @import {Chart} from '../ui/chart.js' */

const TITLE = 'Last hour';
/** Each route takes a request to every node, so an application's graphs include no more than these. */
const MAX_ROUTES = 5;
const RATE = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 });

/** @param {number} value */
function perSecond(value) {
  return `${value < 10 ? RATE.format(value) : number(Math.round(value))}/s`;
}

/** @type {(least: number) => (value: number) => number} */
const decimalAxis = (least) => (value) => roundUpDecimal(Math.max(value, least));

/**
 * The axes have a least height, so that the noise of an idle pod does not look like load.
 * @type {Record<string, Pick<Chart, 'title' | 'colour' | 'format' | 'roundUp'>>}
 */
const SERIES = {
  cpu: {
    title: 'CPU',
    colour: 'series-0',
    format: (it) => (it ? cores(Number(it.toPrecision(6))) : '0m'),
    roundUp: decimalAxis(0.01),
  },
  memory: { title: 'Memory', colour: 'series-1', format: bytes, roundUp: (it) => roundUpBytes(Math.max(it, 2 ** 20)) },
  requests: { title: 'Requests', colour: 'series-3', format: perSecond, roundUp: decimalAxis(1) },
  errors: { title: 'Errors (5xx)', colour: 'chart-errors', format: perSecond, roundUp: decimalAxis(1) },
};

/**
 * @param {import('../client/live.js').Resource} resource
 * @param {Named} object
 * @param {{marks?: {amounts: Amounts, label: string}, podLabels?: Record<string, string>}} [options] `marks` are levels to
 *   draw across CPU and memory. With `podLabels`, the requests to such pods are added.
 */
export function usageGraphs(resource, object, { marks, podLabels } = {}) {
  const usage = usageHistory(resource, object);
  if (!usage) return false;
  const { history, error } = usage;
  if (!history) return card(TITLE, null, error ? empty('warn', 'The graphs are not available', error) : loading());

  const routed = podLabels && routedRequests(object.namespace, podLabels);
  const series = { ...history.series, ...routed?.series };
  const missing = history.missingNodes > 0 && missingText(history);
  if (Object.values(series).every((points) => points.every((point) => point === null))) {
    return card(TITLE, null, empty('overview', 'No samples yet', missing || 'Nodes take one every 15 seconds.'));
  }
  const charts = Object.entries(SERIES).map(([name, look]) => {
    const hasMark = marks && (name === 'cpu' || name === 'memory');
    const mark = hasMark ? { value: marks.amounts[name], label: marks.label } : undefined;
    return series[name] && chart({ ...look, points: series[name], end: history.end, stepMs: history.stepMs, mark });
  });
  const remarks = [
    routed?.text,
    resource.plural === 'nodes' && "Requests are those that this node's proxy has answered.",
    missing,
  ];
  return card(
    TITLE,
    null,
    h('div.charts', charts),
    remarks.some(Boolean) && h('p.charts-remark.muted', remarks.filter(Boolean).join(' ')),
  );
}

/**
 * The proxies count requests by Ingress or route, so a pod or application shows those of the routes that lead to it.
 * @param {string} namespace
 * @param {Record<string, string>} podLabels
 * @returns {{series: Record<string, Points>, text: string} | undefined}
 */
function routedRequests(namespace, podLabels) {
  const found = routesTo(namespace, podLabels, live(SERVICES, namespace).items, routes(namespace).items);
  const loaded = found.slice(0, MAX_ROUTES).flatMap((route) => {
    const history = usageHistory({ group: route.group, version: 'v1', plural: route.plural }, route)?.history;
    return history ? [{ label: `${route.kind} ${route.name}`, series: history.series }] : [];
  });
  if (loaded.length === 0) return undefined;
  const total = (/** @type {string} */ name) => sumPoints(loaded.map(({ series }) => series[name]));
  const others = found.length > MAX_ROUTES ? `, without ${count(found.length - MAX_ROUTES, 'other route')}` : '';
  return {
    series: { requests: total('requests'), errors: total('errors') },
    text: `Requests and errors are those of the whole ${loaded.map(({ label }) => label).join(' and ')}${others}.`,
  };
}

/** @param {History} history */
function missingText({ nodes, missingNodes }) {
  const who =
    nodes === 1
      ? 'The node has'
      : `${number(missingNodes)} of ${count(nodes, 'node')} ${missingNodes === 1 ? 'has' : 'have'}`;
  return `${who} not reported.`;
}
