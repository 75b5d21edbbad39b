// Deployments, StatefulSets, DaemonSets, Jobs and CronJobs in one shape, with the state of their rollouts.

import { condition, controllerOf, readMetadata } from './objects.js';
import { referencesOf } from './references.js';

/** @import {Json} from '../client/http.js' */
/** @import {State} from './pods.js' */
/**
 * `updated` counts the pods that have the newest template.
 * @typedef {State & {desired: number, ready: number, updated: number}} Progress
 */
/** @typedef {ReturnType<typeof readWorkload>} Workload */

export const WORKLOADS = [
  workload('apps', 'Deployment', deploymentProgress),
  workload('apps', 'StatefulSet', statefulSetProgress),
  workload('apps', 'DaemonSet', daemonSetProgress),
  workload('batch', 'Job', jobProgress),
  workload('batch', 'CronJob', cronJobProgress),
];

/**
 * @param {string} group
 * @param {string} kind
 * @param {(object: Json) => Progress} progressOf
 */
function workload(group, kind, progressOf) {
  const plural = `${kind.toLowerCase()}s`;
  const read = (/** @type {Json} */ object) => readWorkload(object, { group, kind, plural }, progressOf(object));
  return { group, version: 'v1', kind, plural, read };
}

/**
 * @param {Json} object
 * @param {{group: string, kind: string, plural: string}} resource
 * @param {Progress} progress
 */
function readWorkload(object, resource, progress) {
  const { metadata, spec } = object;
  const { template } = spec.jobTemplate?.spec ?? spec;
  /** @type {{containers: Json[], initContainers?: Json[]}} */
  const { containers, initContainers = [] } = template.spec;
  const sidecars = initContainers.filter((it) => it.restartPolicy === 'Always');
  const owner = controllerOf(object);
  return {
    ...readMetadata(object),
    ...resource,
    ...progress,
    /** `PLURAL/NAME`, by which pods name their owner. */
    id: `${resource.plural}/${metadata.name}`,
    cronJob: owner?.kind === 'CronJob' ? `cronjobs/${owner.name}` : '',
    /** The Compose project or larger application that the workload belongs to. */
    partOf: String(metadata.labels?.['app.kubernetes.io/part-of'] ?? ''),
    images: [...containers, ...sidecars].map(({ image }) => String(image)),
    /** @type {Record<string, string>} */
    podLabels: template.metadata?.labels ?? {},
    references: referencesOf(template.spec),
    rolloutObstacle: rolloutObstacle(spec),
    schedule: String(spec.schedule ?? ''),
    isSuspended: Boolean(spec.suspend),
  };
}

/**
 * Why a new template would replace no pod; empty if it would.
 * @param {Json} spec
 * @returns {string}
 */
function rolloutObstacle({ paused, updateStrategy }) {
  if (paused) return 'The rollout is paused. Resume it first, by removing spec.paused.';
  return updateStrategy?.type === 'OnDelete' ? 'The update strategy is OnDelete. Delete the pods to restart them.' : '';
}

/**
 * @param {Json} object
 * @param {{desired?: number, ready?: number, updated?: number}} counts
 * @param {boolean} isRolling
 * @returns {Progress}
 */
function rollout({ metadata, status = {} }, { desired = 0, ready = 0, updated = 0 }, isRolling) {
  const counts = { desired, ready, updated };
  if (isRolling || (status.observedGeneration ?? 0) < metadata.generation)
    return { ...counts, status: 'Rolling out', tone: 'busy' };
  if (desired === 0) return { ...counts, status: 'Scaled to zero', tone: 'idle' };
  if (ready < desired) return { ...counts, status: 'Waiting for pods', tone: 'busy' };
  return { ...counts, status: 'Ready', tone: 'ok' };
}

/**
 * @param {Json} deployment
 * @returns {Progress}
 */
function deploymentProgress(deployment) {
  const { spec, status = {} } = deployment;
  const { replicas = 0, readyReplicas: ready, updatedReplicas: updated = 0 } = status;
  const progress = rollout(deployment, { desired: spec.replicas, ready, updated }, updated < replicas);
  if (spec.paused) return { ...progress, status: 'Paused', tone: 'idle' };
  if (condition(deployment, 'Progressing')?.status === 'False') return { ...progress, status: 'Stalled', tone: 'bad' };
  return progress;
}

/** @param {Json} set */
function statefulSetProgress(set) {
  const { spec, status = {} } = set;
  const { replicas = 0, readyReplicas: ready, updatedReplicas: updated = 0 } = status;
  // Pods below the partition, and all pods under `OnDelete`, keep their old template on purpose.
  const due =
    spec.updateStrategy?.type === 'OnDelete' ? 0 : replicas - (spec.updateStrategy?.rollingUpdate?.partition ?? 0);
  return rollout(set, { desired: spec.replicas, ready, updated }, updated < due);
}

/** @param {Json} set */
function daemonSetProgress(set) {
  const {
    desiredNumberScheduled: desired = 0,
    numberReady: ready,
    updatedNumberScheduled: updated = 0,
  } = set.status ?? {};
  return rollout(set, { desired, ready, updated }, set.spec.updateStrategy?.type !== 'OnDelete' && updated < desired);
}

/**
 * @param {Json} job
 * @returns {Progress}
 */
function jobProgress(job) {
  const desired = job.spec.completions ?? 1;
  const counts = { desired, ready: job.status?.succeeded ?? 0, updated: desired };
  if (condition(job, 'Failed')?.status === 'True') return { ...counts, status: 'Failed', tone: 'bad' };
  if (condition(job, 'Complete')?.status === 'True') return { ...counts, status: 'Completed', tone: 'idle' };
  return job.spec.suspend
    ? { ...counts, status: 'Suspended', tone: 'idle' }
    : { ...counts, status: 'Running', tone: 'ok' };
}

/**
 * @param {Json} cronJob
 * @returns {Progress}
 */
function cronJobProgress({ spec, status }) {
  const counts = { desired: 0, ready: 0, updated: 0 };
  if (spec.suspend) return { ...counts, status: 'Suspended', tone: 'idle' };
  return { ...counts, status: status?.active?.length ? 'Running' : 'Scheduled', tone: 'ok' };
}
