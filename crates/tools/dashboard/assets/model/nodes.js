// Nodes, reduced to what the page shows, and their usage.

import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { reason } from '../lib/format.js';
import { condition, parseQuantity, readAmounts, readMetadata } from './objects.js';

/** @import {Json} from '../client/http.js' */
/** @import {Amounts, Tone} from './objects.js' */
/** @typedef {ReturnType<typeof readNode>} Node */

export const NODES = { group: '', version: 'v1', plural: 'nodes', read: readNode };

const PRESSURES = {
  MemoryPressure: 'Low on memory',
  DiskPressure: 'Low on disk',
  PIDPressure: 'Low on PIDs',
  NetworkUnavailable: 'No network',
};

/** @param {Json} node */
function readNode(node) {
  const { spec = {}, status = {} } = node;
  const { nodeInfo = {}, allocatable } = status;
  /** @type {{addresses: Json[], taints: Json[]}} */
  const { addresses, taints } = { addresses: status.addresses ?? [], taints: spec.taints ?? [] };
  return {
    ...readMetadata(node),
    ...stateOf(node),
    isReady: condition(node, 'Ready')?.status === 'True',
    address: String(addresses.find(({ type }) => type === 'InternalIP')?.address ?? ''),
    externalAddress: String(addresses.find(({ type }) => type === 'ExternalIP')?.address ?? ''),
    isCordoned: Boolean(spec.unschedulable),
    ingressPorts: ingressPorts(node),
    allocatable: readAmounts(allocatable),
    maxPods: parseQuantity(allocatable?.pods),
    system: [nodeInfo.osImage, nodeInfo.architecture].filter(Boolean).join(', '),
    runtime: String(nodeInfo.containerRuntimeVersion ?? ''),
    version: String(nodeInfo.kubeletVersion ?? ''),
    taints: taints.map(({ key, value, effect }) => `${key}${value ? `=${value}` : ''}:${effect}`),
  };
}

/**
 * The node's ports for Ingresses, unless they are 80 and 443. The API has them only in this message.
 * @param {Json} node
 */
function ingressPorts(node) {
  const message = condition(node, 'kontiki.io/IngressServing')?.message ?? '';
  const moved = /Ingresses use port (\d+) for HTTP and (\d+) for HTTPS/.exec(message);
  return moved ? { http: Number(moved[1]), https: Number(moved[2]) } : undefined;
}

/**
 * @param {Json} node
 * @returns {{status: string, tone: Tone, problem: string}}
 */
function stateOf(node) {
  const ready = condition(node, 'Ready');
  if (ready?.status !== 'True') {
    return { status: 'Not ready', tone: 'bad', problem: reason(ready?.message) || 'The node has not reported yet.' };
  }
  for (const [type, status] of Object.entries(PRESSURES)) {
    const pressure = condition(node, type);
    if (pressure?.status === 'True') return { status, tone: 'warn', problem: reason(pressure.message) || status };
  }
  if (node.spec?.unschedulable) return { status: 'Cordoned', tone: 'warn', problem: '' };
  return { status: 'Ready', tone: 'ok', problem: '' };
}

/**
 * The measured usage by node; empty if it is not known or the viewer may not see it.
 * @returns {Map<string, Amounts>}
 */
export function nodeUsage() {
  if (!may('list', { group: 'metrics.k8s.io', plural: 'nodes' }, '')) return new Map();
  const options = { everyMs: 5000, lingerMs: 30_000, isOptional: true };
  /** @type {Json[]} */
  const items = poll('/apis/metrics.k8s.io/v1beta1/nodes', options).value?.items ?? [];
  return new Map(items.map(({ metadata, usage }) => [metadata.name, readAmounts(usage)]));
}
