// The cluster that the calling script has started, and `kontiki dashboard` in front of it.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

const { KONTIKI, KUBECTL, KUBECONFIG } = process.env;
/** With the flag, kubectl fails if the file is gone. With the variable alone, it would try localhost:8080. */
const KUBECTL_FLAGS = ['--kubeconfig', KUBECONFIG];

/** How long any condition may take. It only matters when a test fails. */
export const PATIENCE_MS = 90_000;
export const IDLE = 'exec /bin/busybox sleep 3600';
export const IMAGE = 'kontiki-test-busybox:v1';

async function run(program, args, input) {
  const running = promisify(execFile)(program, args, { timeout: PATIENCE_MS });
  running.child.stdin.end(input);
  return (await running).stdout.trim();
}

export function kubectl(...args) {
  return run(KUBECTL, [...KUBECTL_FLAGS, ...args]);
}

export function apply(...items) {
  const list = JSON.stringify({ apiVersion: 'v1', kind: 'List', items });
  return run(KUBECTL, [...KUBECTL_FLAGS, 'apply', '--server-side', '--validate=false', '-f', '-'], list);
}

/** Applies as `kubectl apply` does by default, which copies each object into an annotation. */
export function applyClientSide(object) {
  return run(KUBECTL, [...KUBECTL_FLAGS, 'apply', '-f', '-'], JSON.stringify(object));
}

export async function get(namespace, name) {
  return JSON.parse(await kubectl('get', '-n', namespace, name, '-o', 'json'));
}

export async function createNamespace(name) {
  // A pod is refused until its service account exists.
  await apply(
    { apiVersion: 'v1', kind: 'Namespace', metadata: { name } },
    { apiVersion: 'v1', kind: 'ServiceAccount', metadata: { name: 'default', namespace: name } },
  );
}

/** Applies objects as a release of `project`. */
export function release(namespace, project, ...items) {
  const list = JSON.stringify({ apiVersion: 'v1', kind: 'List', items });
  return run(KONTIKI, ['apply', '-n', namespace, '--project', project, '-f', '-'], list);
}

export async function status() {
  return JSON.parse(await run(KONTIKI, ['status', '--json']));
}

/** Repeats a check until it neither throws nor returns false, and returns its result. */
export async function eventually(check, patienceMs = PATIENCE_MS) {
  const deadline = Date.now() + patienceMs;
  for (;;) {
    try {
      const result = await check();
      if (result === false) throw new Error(`never true: ${check}`);
      return result;
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}

/** Runs a command of Kontiki until `stop` is called. */
export function startKontiki(...args) {
  const child = spawn(KONTIKI, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  const exited = once(child, 'close');
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  let errors = '';
  child.stderr.on('data', (text) => (errors = (errors + text).slice(-4096)));
  return {
    async nextLine() {
      const { value, done } = await lines.next();
      if (!done) return value;
      await exited;
      throw new Error(`kontiki ${args.join(' ')} has ended: ${errors}`);
    },
    async stop() {
      child.kill('SIGKILL');
      await exited;
    },
  };
}

/**
 * The spec of a pod that runs a shell script. It uses the host's network, because Chromium aborts its requests whenever an
 * interface of the machine gains or loses an address.
 */
export function podSpec(script, container = {}) {
  const command = ['/bin/busybox', 'sh', '-c', script];
  const containers = [{ name: 'main', image: IMAGE, command, ...container }];
  return { hostNetwork: true, terminationGracePeriodSeconds: 0, containers };
}

export function pod(namespace, name, spec) {
  return { apiVersion: 'v1', kind: 'Pod', metadata: { namespace, name }, spec };
}

/** A pod that stays pending, and so costs the node nothing. */
export function pendingPod(namespace, name) {
  return pod(namespace, name, { ...podSpec('true'), schedulerName: 'none' });
}

export function deployment(namespace, name, replicas, spec) {
  const labels = { app: name };
  const template = { metadata: { labels }, spec };
  const metadata = { namespace, name };
  return {
    apiVersion: 'apps/v1',
    kind: 'Deployment',
    metadata,
    spec: { replicas, selector: { matchLabels: labels }, template },
  };
}

export function configMap(namespace, name, data) {
  return { apiVersion: 'v1', kind: 'ConfigMap', metadata: { namespace, name }, data };
}

export function event(namespace, name, fields) {
  const involvedObject = { kind: 'Widget', namespace, name };
  return { apiVersion: 'v1', kind: 'Event', metadata: { namespace, name }, involvedObject, type: 'Normal', ...fields };
}

export function service(namespace, name, spec) {
  return {
    apiVersion: 'v1',
    kind: 'Service',
    metadata: { namespace, name },
    spec: { selector: { app: name }, ...spec },
  };
}

export function ingress(namespace, name, host, path = '/') {
  const paths = [{ path, pathType: 'ImplementationSpecific', backend: { service: { name, port: { number: 80 } } } }];
  return {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'Ingress',
    metadata: { namespace, name },
    spec: { rules: [{ host, http: { paths } }] },
  };
}

export function secret(namespace, name, stringData) {
  return { apiVersion: 'v1', kind: 'Secret', metadata: { namespace, name }, stringData };
}

/** Defines the kind Kite, which has the column Colour, and no subresources. */
export async function defineKites() {
  const version = {
    name: 'v1',
    served: true,
    storage: true,
    schema: { openAPIV3Schema: { type: 'object', 'x-kubernetes-preserve-unknown-fields': true } },
    additionalPrinterColumns: [{ name: 'Colour', type: 'string', jsonPath: '.spec.colour' }],
  };
  await apply({
    apiVersion: 'apiextensions.k8s.io/v1',
    kind: 'CustomResourceDefinition',
    metadata: { name: 'kites.example.com' },
    spec: { group: 'example.com', scope: 'Namespaced', names: { kind: 'Kite', plural: 'kites' }, versions: [version] },
  });
  await eventually(() => kubectl('get', 'kites'));
}

export function kite(namespace, name, fields) {
  return { apiVersion: 'example.com/v1', kind: 'Kite', metadata: { namespace, name }, ...fields };
}
