// The releases that the cluster has recorded for each project, and the commits that their images were built from.

import { poll } from '../client/poll.js';
import { groupBy, memo } from '../lib/lists.js';

/** @import {Live} from '../client/live.js' */
/** @import {State} from './pods.js' */
/** @typedef {{id: string, subject: string, isDirty: boolean}} Commit */
/**
 * `commit` is that of the release which first deployed this build.
 * @typedef {{workload: string, container: string, image: string, commit?: Commit}} Image
 */
/**
 * @typedef {object} Release
 * @property {string} namespace
 * @property {string} project
 * @property {number} number
 * @property {string} author
 * @property {string} command Such as `compose up` or `apply`.
 * @property {string} startedAt
 * @property {string} [finishedAt]
 * @property {Commit} [commit]
 * @property {Image[]} images
 * @property {string} outcome
 * @property {string} message
 * @property {number} [restores] The earlier release that this one went back to.
 */
/**
 * `releases` has the newest first. A project has no `current` release until its first one has ended.
 * @typedef {{uid: string, namespace: string, name: string, releases: Release[], current?: Release}} Project
 */

const REFRESH_MS = 5000;
/** As many digits as Git shows by default. */
const SHORT_COMMIT_DIGITS = 7;

/** @type {Map<string, State>} */
const OUTCOMES = new Map([
  ['Running', { status: 'Running', tone: 'busy' }],
  ['Succeeded', { status: 'Succeeded', tone: 'ok' }],
  ['Failed', { status: 'Failed', tone: 'bad' }],
  ['RolledBack', { status: 'Rolled back', tone: 'warn' }],
]);

/** @param {string} namespace Empty for all namespaces. */
function pollReleases(namespace) {
  const url = namespace ? `/releases/${encodeURIComponent(namespace)}` : '/releases';
  return poll(url, { everyMs: REFRESH_MS, lingerMs: 10_000, isOptional: true });
}

/**
 * The state is `forbidden` for an older cluster too, whose response cannot be told from a missing right.
 * @param {string} namespace Empty for all namespaces.
 * @returns {Live<Project>}
 */
export function projects(namespace) {
  const { value, error } = pollReleases(namespace);
  if (value) return { state: 'ready', items: groupByProject(value.items) };
  if (error?.code === 403 || error?.code === 404) return { state: 'forbidden', items: [] };
  return error ? { state: 'failed', items: [], error: error.message } : { state: 'loading', items: [] };
}

export const groupByProject = memo((/** @type {Release[]} */ all) => {
  const groups = groupBy(all, (release) => `${release.namespace}/${release.project}`);
  /** @type {Project[]} */
  const found = [...groups].map(([uid, releases]) => ({
    uid,
    namespace: releases[0].namespace,
    name: releases[0].project,
    releases,
    current: releases.find(({ outcome }) => outcome !== 'RolledBack' && outcome !== 'Running'),
  }));
  return found.sort((a, b) => a.uid.localeCompare(b.uid));
});

/**
 * @param {Release} release
 * @returns {State}
 */
export function outcomeOf({ outcome }) {
  return OUTCOMES.get(outcome) ?? { status: outcome, tone: 'idle' };
}

/**
 * As in "1a2b3c4: Fix the cart".
 * @param {Commit} commit
 */
export function commitName({ id, subject, isDirty }) {
  const changes = isDirty ? ' with uncommitted changes' : '';
  return `${id.slice(0, SHORT_COMMIT_DIGITS)}${changes}: ${subject}`;
}

/**
 * Names a build by its commit, as in "shop-web at 1a2b3c4: Fix the cart". Any other image keeps its reference.
 * @param {{image: string, commit?: Commit}} build
 */
export function buildName({ image, commit }) {
  if (!commit) return image;
  const [name] = image.slice(image.lastIndexOf('/') + 1).split(/[:@]/);
  return `${name} at ${commitName(commit)}`;
}

/**
 * Returns a function that names the images of workloads and pods like `buildName`.
 * @param {string} scope Empty for all namespaces.
 * @returns {(namespace: string, image: string) => string}
 */
export function imageNames(scope) {
  const commits = commitsByImage(pollReleases(scope).value?.items);
  return (namespace, image) => buildName({ image, commit: commits.get(`${namespace} ${image}`) });
}

/** A tag may have been used for several builds, so the newest release that was not rolled back decides. */
export const commitsByImage = memo((/** @type {Release[] | undefined} */ all) => {
  const releases = all ?? [];
  const isRolledBack = (/** @type {Release} */ release) => release.outcome === 'RolledBack';
  const byPrecedence = [...releases.filter((it) => !isRolledBack(it)), ...releases.filter(isRolledBack)];
  /** @type {Map<string, Commit | undefined>} */
  const commits = new Map();
  for (const { namespace, images } of byPrecedence) {
    for (const { image, commit } of images) {
      const key = `${namespace} ${image}`;
      if (!commits.has(key)) commits.set(key, commit);
    }
  }
  return commits;
});

/**
 * The command that takes a project back to a release.
 * @param {Release} release
 */
export function undoCommand({ command, project, namespace, number }) {
  const target = `${shellWord(project)} -n ${shellWord(namespace)}`;
  const to = `--to ${shellWord(String(number))}`;
  return command.startsWith('compose')
    ? `kontiki compose -p ${target} undo ${to}`
    : `kontiki undo --project ${target} ${to}`;
}

/**
 * Quotes a name for a shell, because whoever may deploy chooses it, and an administrator may paste the command.
 * @param {string} text
 */
function shellWord(text) {
  return /^[\w.-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}
