// Applications: workloads joined with their pods and warnings, from which each one's newest error
// is derived.

import { live } from '../client/live.js';
import { reason } from '../lib/format.js';
import { groupBy, memo } from '../lib/lists.js';
import { warnings } from './events.js';
import { newest } from './objects.js';
import { isUnwell, PODS } from './pods.js';
import { WORKLOADS } from './workloads.js';

/** @import {Live} from '../client/live.js' */
/** @import {Event} from './events.js' */
/** @import {Pod} from './pods.js' */
/** @import {Workload} from './workloads.js' */
/** @typedef {Workload & {pods: Pod[]}} Application */

/** Warnings that only repeat what the state of a pod says. */
const REDUNDANT = new Set(['BackOff', 'Failed', 'FailedScheduling']);

/**
 * @param {string} namespace Empty for all namespaces.
 * @returns {Live<Application>}
 */
export function applications(namespace) {
  const lists = WORKLOADS.map((resource) => live(resource, namespace));
  if (lists.every(({ state }) => state === 'forbidden')) return { state: 'forbidden', items: [] };
  const failed = lists.find(({ state }) => state === 'failed');
  if (failed) return { state: 'failed', items: [], error: failed.error };
  const pods = live(PODS, namespace);
  const items = join(pods.items, warnings(namespace).items, ...lists.map((list) => list.items));
  return { state: [pods, ...lists].some(({ state }) => state === 'loading') ? 'loading' : 'ready', items };
}

const join = memo((/** @type {Pod[]} */ pods, /** @type {Event[]} */ events, /** @type {Workload[][]} */ ...lists) => {
  const workloads = lists.flat();
  const podsByOwner = groupBy(pods, (pod) => `${pod.namespace}/${pod.owner}`);
  const jobsByOwner = groupBy(workloads, (job) => `${job.namespace}/${job.cronJob}`);
  const eventsByUid = groupBy(
    events.filter((event) => !REDUNDANT.has(event.reason)),
    (event) => event.object.uid,
  );
  const podsOf = (/** @type {Workload} */ { namespace, id }) => podsByOwner.get(`${namespace}/${id}`) ?? [];

  const joined = workloads.map((workload) => {
    const jobs = jobsByOwner.get(`${workload.namespace}/${workload.id}`);
    if (!jobs) return assess(workload, podsOf(workload), eventsByUid);
    // A CronJob takes on the problem of its last Job.
    const last = jobs.reduce((a, b) => (b.created > a.created ? b : a));
    const { tone, status, problem } = assess(last, podsOf(last), eventsByUid);
    return { ...workload, ...(problem && { tone, status, problem }), pods: jobs.flatMap(podsOf) };
  });
  // The parts of a larger application are listed together.
  const place = (/** @type {Workload} */ { namespace, partOf, name }) => `${namespace} ${partOf || name} ${name}`;
  return joined.sort((a, b) => place(a).localeCompare(place(b)));
});

/**
 * @param {Workload} workload
 * @param {Pod[]} pods
 * @param {Map<string, Event[]>} eventsByUid
 * @returns {Application}
 */
function assess(workload, pods, eventsByUid) {
  // Failed pods of a healthy workload have been replaced, and errors of an idle one are in the past.
  const unwell = pods.filter((pod) => isUnwell(pod) && !(pod.isFinished && workload.tone === 'ok'));
  if (workload.tone === 'idle' || (workload.tone === 'ok' && unwell.length === 0)) return { ...workload, pods };

  const events = [workload, ...unwell].flatMap(({ uid }) => eventsByUid.get(uid) ?? []);
  const warning = newest(events.map((event) => ({ text: reason(event.reason, event.message), time: event.time })));
  // A pod's state names the cause, whereas a workload's condition often names only the effect.
  const problem = newest(unwell.map((pod) => pod.problem)) ?? newest([workload.problem, warning]);
  if (!problem || workload.tone === 'bad') return { ...workload, pods, problem };
  const isFailing = unwell.some((pod) => pod.tone === 'bad');
  return {
    ...workload,
    pods,
    problem,
    status: isFailing ? 'Failing' : workload.status,
    tone: isFailing ? 'bad' : 'warn',
  };
}
