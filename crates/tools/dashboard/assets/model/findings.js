// The leader's findings: what is wrong, why and what to do, and what could not be checked.

import { poll } from '../client/poll.js';
import { session } from '../client/session.js';
import { groupBy, memo } from '../lib/lists.js';
import { queryString } from '../lib/router.js';

/** @import {State} from './pods.js' */
/**
 * `resource` is the name that kubectl takes; empty for a replica and for the cluster.
 * @typedef {{resource: string, kind: string, namespace: string, name: string}} ObjectRef
 */
/**
 * @typedef {object} Finding
 * @property {string} check
 * @property {ObjectRef} object
 * @property {string} reason
 * @property {'warning' | 'error'} severity
 * @property {number} sinceUnixMs
 * @property {string} cause
 * @property {{text: string, command?: string}} remedy
 * @property {string} [page] A page of the manual, such as `operate/nodes#drain-a-node`.
 * @property {ObjectRef} [causedBy]
 * @property {[string, string]} [logSource] A pod and its container.
 * @property {number} [silencedUntilUnixMs]
 */
/**
 * @typedef {object} Report
 * @property {number} checkedUnixMs
 * @property {{check: string, unchecked?: string[]}[]} checks
 * @property {Finding[]} findings
 * @property {{check: string, namespace: string, count: number}[]} [omitted]
 */
/**
 * With an `error`, the report is missing or outdated.
 * @typedef {{report?: Report, error?: string}} Findings
 */

const REFRESH_MS = 3000;

/**
 * An administrator gets those of the whole cluster, so that causes outside the namespace appear.
 * @param {string} namespace Empty for all namespaces.
 * @returns {Findings}
 */
export function findings(namespace) {
  const query = queryString({ namespace: session.user?.isAdmin ? '' : namespace });
  const { value, error } = poll(`/findings${query}`, { everyMs: REFRESH_MS, lingerMs: 10_000, isOptional: true });
  const isOutdated = error?.code === 403 || error?.code === 404;
  return { report: value, error: isOutdated ? 'This replica keeps no findings. Run kontiki upgrade.' : error?.message };
}

/** @param {{kind: string, namespace: string, name: string}} object */
function keyOf({ kind, namespace, name }) {
  return `${kind}/${namespace}/${name}`;
}

/**
 * Errors come first, and then older findings.
 * @param {Finding[]} all
 */
function sorted(all) {
  const rank = (/** @type {Finding} */ it) => Number(it.severity !== 'error');
  return [...all].sort((a, b) => rank(a) - rank(b) || a.sinceUnixMs - b.sinceUnixMs);
}

const byObject = memo((/** @type {Finding[]} */ all) => groupBy(sorted(all), (it) => keyOf(it.object)));

/**
 * The findings of one object, the gravest first.
 * @param {Report | undefined} report
 * @param {string} kind
 * @param {{namespace: string, name: string}} object
 */
export function findingsOf(report, kind, { namespace, name }) {
  return (report && byObject(report.findings).get(keyOf({ kind, namespace, name }))) ?? [];
}

/**
 * @param {Finding} finding
 * @returns {Required<State>}
 */
export function stateOf({ reason, severity, cause, sinceUnixMs }) {
  return { status: reason, tone: severity === 'error' ? 'bad' : 'warn', problem: { text: cause, time: sinceUnixMs } };
}

/**
 * The check whose finding of the cluster can explain those of another check.
 * @type {Record<string, string>}
 */
const CHECKS_OF_CAUSES = { 'volume-backup': 'backups', workloads: 'nodes', jobs: 'nodes', pods: 'nodes' };

/**
 * The findings of the cluster have nothing to do with each other, so only that of the related check counts.
 * @param {Finding} cause
 * @param {Finding} effect
 */
function canExplain(cause, effect) {
  const isRelated = cause.check === (CHECKS_OF_CAUSES[effect.check] ?? effect.check);
  return cause !== effect && (cause.object.kind !== 'Cluster' || isRelated);
}

/**
 * The findings that no other one explains, each with all that follow from it.
 * @param {Finding[]} all
 * @returns {{finding: Finding, effects: Finding[]}[]}
 */
export function groupByCause(all) {
  const objects = byObject(all);
  /** @param {Finding} finding */
  const rootOf = (finding) => {
    const chain = [finding];
    for (;;) {
      const last = chain[chain.length - 1];
      const cause = last.causedBy && objects.get(keyOf(last.causedBy))?.find((it) => canExplain(it, last));
      if (!cause) return last;
      // Findings that name each other are shown side by side.
      if (chain.includes(cause)) return finding;
      chain.push(cause);
    }
  };
  const pairs = sorted(all).map((finding) => ({ finding, root: rootOf(finding) }));
  /** @type {Map<Finding, Finding[]>} */
  const effects = new Map(pairs.map(({ root }) => [root, []]));
  for (const { finding, root } of pairs) if (finding !== root) effects.get(root)?.push(finding);
  return Array.from(effects, ([finding, effects]) => ({ finding, effects }));
}

/**
 * Why the absence of findings does not show that all is well; empty if it does.
 * @param {Findings} findings
 * @param {string[]} [names] The checks that matter; by default all.
 * @returns {string[]}
 */
export function gapsOf({ report, error }, names) {
  if (error || !report) return [error ?? 'The checks have not answered yet.'];
  const matters = (/** @type {{check: string}} */ { check }) => !names || names.includes(check);
  const absent = (names ?? []).filter((name) => !report.checks.some(({ check }) => check === name));
  return [
    ...(report.checks.length === 0 && !names ? ['No check has run.'] : []),
    ...absent.map((name) => `${name}: the check has not run`),
    ...report.checks.filter(matters).flatMap(({ check, unchecked = [] }) => unchecked.map((it) => `${check}: ${it}`)),
    ...(report.omitted ?? []).filter(matters).map((it) => `${it.check}: the list has no room for ${it.count} more`),
  ];
}

/**
 * The address of a finding's page in the manual. An older replica names no page, so the link then leads to the list of
 * all reasons.
 * @param {Pick<Finding, 'page'>} finding
 */
export function manualHref({ page }) {
  return `manual/${page ?? 'reference/findings#reasons'}`;
}
