// Pods, reduced to what the page shows.

import { reason } from '../lib/format.js';
import { sum } from '../lib/lists.js';
import { parseTime } from '../lib/time.js';
import { condition, controllerOf, newest, readAmounts, readMetadata } from './objects.js';
import { referencesOf } from './references.js';

/** @import {Json} from '../client/http.js' */
/** @import {Problem, Tone} from './objects.js' */
/** @typedef {ReturnType<typeof readPod>} Pod */
/** @typedef {ReturnType<typeof readContainer>} Container */
/** @typedef {{status: string, tone: Tone, problem?: Problem}} State */

export const PODS = { group: '', version: 'v1', plural: 'pods', read: readPod };

const STARTING = new Set(['ContainerCreating', 'PodInitializing']);

/** @param {Json} pod */
function readPod(pod) {
  const { spec, status = {} } = pod;
  /** @type {(specs?: Json[], statuses?: Json[], isInit?: boolean) => Container[]} */
  const read = (specs = [], statuses = [], isInit = false) =>
    specs.map((it) => readContainer(it, statuses.find(({ name }) => name === it.name) ?? {}, isInit));
  const containers = [
    ...read(spec.initContainers, status.initContainerStatuses, true),
    ...read(spec.containers, status.containerStatuses),
  ];
  // Ephemeral containers have logs, but do not count for the pod's status or readiness.
  const ephemeral = read(spec.ephemeralContainers, status.ephemeralContainerStatuses).map(asEphemeral);
  const lasting = containers.filter((container) => !container.isInit);
  return {
    ...readMetadata(pod),
    ...stateOf(pod, containers),
    node: String(spec.nodeName ?? ''),
    address: String(status.podIP ?? ''),
    owner: ownerOf(pod),
    /** @type {Record<string, string>} */
    labels: pod.metadata.labels ?? {},
    references: referencesOf(spec),
    isFinished: status.phase === 'Succeeded' || status.phase === 'Failed',
    containers: [...containers, ...ephemeral],
    ready: `${lasting.filter((container) => container.isReady).length}/${lasting.length}`,
    restarts: sum(containers, (container) => container.restarts),
    requests: { cpu: sum(lasting, (it) => it.requests.cpu), memory: sum(lasting, (it) => it.requests.memory) },
  };
}

/**
 * @param {Json} spec
 * @param {Json} status
 * @param {boolean} isInit
 */
function readContainer(spec, status, isInit) {
  return {
    name: String(spec.name),
    image: String(spec.image),
    // A sidecar is declared among the init containers, but runs as long as the others.
    isInit: isInit && spec.restartPolicy !== 'Always',
    isEphemeral: false,
    isReady: Boolean(status.ready),
    isRunning: Boolean(status.state?.running),
    /** Identifies the run whose log the container has; empty if it has never started. */
    run: String((status.state?.waiting ? status.lastState?.terminated : status)?.containerID ?? ''),
    hasPreviousRun: Boolean(status.lastState?.terminated),
    restarts: Number(status.restartCount ?? 0),
    requests: readAmounts(spec.resources?.requests),
    ...containerState(status),
  };
}

/**
 * An ephemeral container is never ready, so it is shown as healthy while it runs.
 * @param {Container} container
 * @returns {Container}
 */
function asEphemeral(container) {
  const ephemeral = { ...container, isEphemeral: true };
  return container.isRunning ? { ...ephemeral, status: 'Running', tone: 'ok' } : ephemeral;
}

/**
 * @param {Json} status
 * @returns {State}
 */
function containerState({ name, ready, state = {}, lastState = {} }) {
  const { running, waiting, terminated } = state;
  if (running) return ready ? { status: 'Running', tone: 'ok' } : { status: 'Not ready', tone: 'busy' };
  if (terminated?.exitCode === 0) return { status: 'Completed', tone: 'idle' };
  if (!terminated && (!waiting?.reason || STARTING.has(waiting.reason))) return { status: 'Starting', tone: 'busy' };
  const exit = terminated ?? (waiting.reason === 'CrashLoopBackOff' ? lastState.terminated : undefined);
  const text = exit
    ? reason(`${name} exited with code ${exit.exitCode}`, exit.reason === 'Error' ? '' : exit.reason, exit.message)
    : reason(waiting.reason, waiting.message);
  const status = (waiting ?? terminated).reason ?? 'Error';
  return { status, tone: 'bad', problem: { text, time: parseTime(exit?.finishedAt) } };
}

/**
 * @param {Json} pod
 * @param {Container[]} containers
 * @returns {State}
 */
function stateOf(pod, containers) {
  const { metadata, status = {} } = pod;
  if (metadata.deletionTimestamp) return { status: 'Terminating', tone: 'idle' };
  if (status.phase === 'Succeeded') return { status: 'Completed', tone: 'idle' };
  const failing = containers.find((container) => container.tone === 'bad');
  if (failing || status.phase === 'Failed') {
    const problem = newest(containers.map((container) => container.problem));
    const text = reason(status.reason, status.message) || problem?.text || 'The pod has failed';
    return {
      status: status.reason ?? failing?.status ?? 'Failed',
      tone: 'bad',
      problem: { text, time: problem?.time ?? 0 },
    };
  }
  const scheduled = condition(pod, 'PodScheduled');
  if (scheduled?.status === 'False') {
    // The second half of the scheduler's message repeats the first for preemption.
    const [text] = (scheduled.message ?? 'No node fits').split(' preemption: ');
    const problem = { text, time: parseTime(scheduled.lastTransitionTime) };
    return { status: scheduled.reason ?? 'Pending', tone: 'warn', problem };
  }
  if (condition(pod, 'Ready')?.status === 'True') return { status: 'Running', tone: 'ok' };
  if (status.phase === 'Running') return { status: 'Not ready', tone: 'busy' };
  return { status: pod.spec.nodeName ? 'Starting' : 'Pending', tone: 'busy' };
}

/**
 * The workload of a pod as `PLURAL/NAME`, or an empty string. A Deployment names its ReplicaSets after itself and the hash of
 * the template, so the page need not load them.
 * @param {Json} pod
 */
function ownerOf(pod) {
  const owner = controllerOf(pod);
  if (!owner) return '';
  const suffix = `-${pod.metadata.labels?.['pod-template-hash']}`;
  if (owner.kind === 'ReplicaSet' && owner.name.endsWith(suffix))
    return `deployments/${owner.name.slice(0, -suffix.length)}`;
  return `${owner.kind.toLowerCase()}s/${owner.name}`;
}

/**
 * Whether a pod should be running and ready, but is not.
 * @param {Pod} pod
 */
export function isUnwell(pod) {
  return pod.tone !== 'ok' && pod.tone !== 'idle';
}
