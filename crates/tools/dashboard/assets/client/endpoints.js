// The dashboard's own endpoints, and the types of their answers.

import { queryString } from '../lib/router.js';
import { request } from './http.js';
import { poll } from './poll.js';

/** @import {Poll} from './poll.js' */
/** @typedef {{kind: string, namespace: string, name: string}} Target */
/** @typedef {{path: string, old: unknown, new: unknown, lines?: string[]}} Difference */

/**
 * @typedef {object} Member
 * @property {number} id
 * @property {string} name
 * @property {string} apiEndpoint
 * @property {boolean} voter
 * @property {boolean} leader
 * @property {boolean} away
 * @property {number | null} lag
 */

/**
 * @typedef {object} Health
 * @property {number} term
 * @property {{voters: number, up: number, needed: number, mayFail: number | null}} quorum
 * @property {Member[]} members
 * @property {{name: string, daysLeft: number}[]} certificates The first to expire comes first.
 * @property {Backup | null} backup
 * @property {string[]} notes
 */

/**
 * @typedef {object} Backup
 * @property {number} intervalSeconds
 * @property {{ageSeconds: number, sizeBytes: number} | null} last
 * @property {{ageSeconds: number, message: string} | null} lastError
 */

/** @typedef {{summary: string, details: string[], log: string[], remedy: string | null}} Cause */
/** @typedef {{stage: string, outcome: 'passed' | 'failed' | 'unknown', message: string}} Step */
/** @typedef {{request: string, steps: Step[]}} Trace */
/** @typedef {{plugin: string, reasons: string[], remedy: string}} Refusal */
/** @typedef {{node: string, fits: boolean, total: number, refusals: Refusal[]}} Verdict */

/**
 * @typedef {object} Explanation
 * @property {string[]} workload
 * @property {string | null} summary
 * @property {string | null} nodeName
 * @property {Cause[]} causes
 * @property {Trace[]} traces
 * @property {Verdict[]} nodes
 * @property {string[]} notes
 */

/**
 * @typedef {object} Version
 * @property {number} revision
 * @property {'initial' | 'created' | 'changed' | 'deleted'} change
 * @property {string} by
 * @property {string} time
 * @property {Difference[]} differences
 */

/**
 * @typedef {object} Change
 * @property {string} object
 * @property {'create' | 'update' | 'none' | 'refused'} action
 * @property {string | null} reason
 * @property {boolean} checked
 * @property {string[]} warnings
 * @property {Difference[]} differences
 */

/**
 * @typedef {object} Plan
 * @property {string} index
 * @property {Change[]} changes
 * @property {{object: string, nodes: Record<string, number>, waiting: Record<string, number>}[]} pods
 * @property {string[]} preempted
 * @property {string[]} quota
 * @property {string[]} notes
 */

/** @typedef {{applied: {object: string, outcome: string}[], error: string | null}} Applied */

/** @returns {Poll<Health>} */
export function health() {
  return poll('api/health', { everyMs: 2000, lingerMs: 10_000 });
}

/**
 * @param {Target} target
 * @param {number} everyMs
 * @returns {Poll<Explanation>}
 */
export function explain(target, everyMs) {
  return poll(`api/explain${queryString(target)}`, { everyMs, isOptional: true });
}

/**
 * Oldest first.
 * @param {Target} target
 * @returns {Poll<{omitted: number, versions: Version[]}>}
 */
export function versions(target) {
  return poll(`api/history${queryString(target)}`, { everyMs: 3000 });
}

/**
 * Compares a revision with the current one.
 * @param {Target} target
 * @param {number} revision
 * @returns {Promise<{to: number, differences: Difference[]}>}
 */
export function diff(target, revision) {
  return request(`api/diff${queryString({ ...target, revision: String(revision) })}`);
}

/**
 * @param {Target} target
 * @param {number} to
 * @param {number} current The newest revision that the user has seen; the server refuses if there is a newer one.
 * @returns {Promise<{outcome: 'restored' | 'recreated' | 'refilled', notes?: string[]}>}
 */
export function undo({ kind, namespace, name }, to, current) {
  return request('api/undo', { body: { kind, namespace: namespace || undefined, name, to, current } });
}

/**
 * @param {string} text
 * @param {string} namespace
 * @returns {Promise<Plan>}
 */
export function plan(text, namespace) {
  return request('api/plan', { body: { text, namespace } });
}

/**
 * @param {string} text
 * @param {string} namespace
 * @param {string} index
 * @returns {Promise<Applied>}
 */
export function apply(text, namespace, index) {
  return request('api/apply', { body: { text, namespace, index } });
}
