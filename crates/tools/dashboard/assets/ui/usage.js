// Bars for how much of a node, or of the cluster, is used and requested.

import { h } from '../lib/dom.js';
import { bytes, cores, number } from '../lib/format.js';
import { sum } from '../lib/lists.js';
import { meter, percent } from './parts.js';

/** @import {Node} from '../model/nodes.js' */
/** @import {Amounts} from '../model/objects.js' */
/** @import {Pod} from '../model/pods.js' */

/**
 * @param {Node[]} nodes
 * @param {Pod[] | undefined} pods The unfinished pods of these nodes, if the viewer may see all of them.
 * @param {Map<string, Amounts>} usage
 */
export function usageMeters(nodes, pods, usage) {
  const isMeasured = nodes.some((node) => usage.has(node.name));
  /** @type {(label: string, key: keyof Amounts, format: (value: number) => string) => import('../lib/dom.js').Child} */
  const bar = (label, key, format) => {
    const total = sum(nodes, (node) => node.allocatable[key]);
    const used = sum(nodes, (node) => usage.get(node.name)?.[key] ?? 0);
    const reserved = sum(pods ?? [], (pod) => pod.requests[key]);
    const parts = [isMeasured && `${percent(used, total)}% used`, pods && `${percent(reserved, total)}% requested`];
    return meter(`${label} · ${format(total)}`, parts.filter(Boolean).join(', '), { used, reserved, total });
  };
  const maxPods = sum(nodes, (node) => node.maxPods);
  return h(
    'div.meters',
    bar('CPU', 'cpu', cores),
    bar('Memory', 'memory', bytes),
    pods && meter('Pods', `${number(pods.length)} of ${number(maxPods)}`, { used: pods.length, total: maxPods }),
  );
}
