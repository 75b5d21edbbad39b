// What all kinds have in common: metadata, conditions and quantities.

import { parseTime } from '../lib/time.js';

/** @import {Json} from '../client/http.js' */
/**
 * The health of an object, which determines its colour.
 * @typedef {'ok' | 'busy' | 'warn' | 'bad' | 'idle'} Tone
 */
/** @typedef {{text: string, time: number}} Problem */
/**
 * Cores and bytes.
 * @typedef {{cpu: number, memory: number}} Amounts
 */

/** @type {Record<string, number>} */
const SUFFIXES = { n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 };

/**
 * @param {Json} object
 * @returns {{uid: string, namespace: string, name: string, created: number}}
 */
export function readMetadata({ metadata }) {
  const { uid, namespace = '', name, creationTimestamp } = metadata;
  return { uid, namespace, name, created: parseTime(creationTimestamp) };
}

/**
 * @param {Json} object
 * @param {string} type
 * @returns {Json | undefined}
 */
export function condition(object, type) {
  return object.status?.conditions?.find((/** @type {Json} */ it) => it.type === type);
}

/**
 * @param {Json} object
 * @returns {Json | undefined}
 */
export function controllerOf(object) {
  return object.metadata.ownerReferences?.find((/** @type {Json} */ owner) => owner.controller);
}

/**
 * @param {Json | undefined} resources
 * @returns {Amounts}
 */
export function readAmounts(resources) {
  return { cpu: parseQuantity(resources?.cpu), memory: parseQuantity(resources?.memory) };
}

/**
 * Parses a quantity such as `250m`, `2Gi` or `1e3`.
 * @param {string | undefined} text
 */
export function parseQuantity(text) {
  if (!text) return 0;
  const [, digits, suffix] = /^(.*?)([KMGTPE]i|[numkMGTPE])?$/.exec(text) ?? [];
  const factor = suffix?.endsWith('i') ? 1024 ** ('KMGTPE'.indexOf(suffix[0]) + 1) : (SUFFIXES[suffix] ?? 1);
  return Number(digits) * factor || 0;
}

/** @param {(Problem | undefined)[]} problems */
export function newest(problems) {
  return problems.reduce(
    (best, problem) => (problem && (!best || problem.time > best.time) ? problem : best),
    undefined,
  );
}
