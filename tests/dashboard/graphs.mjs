// The graphs show what a node has recorded before the page was opened, to those who may get the object.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { get } from 'node:http';
import { join } from 'node:path';

import { region, see, visit } from './support/browser.mjs';
import {
  apply,
  createNamespace,
  deployment,
  eventually,
  ingress,
  kubectl,
  podSpec,
  service,
} from './support/cluster.mjs';
import { openWithToken, tokenWithRole } from './support/logins.mjs';

const NAMESPACE = 'graphs';
const HOST = 'graphs.example';
const APPLICATION = `/apis/apps/v1/namespaces/${NAMESPACE}/deployments/web`;
const INGRESS = `/apis/networking.k8s.io/v1/namespaces/${NAMESPACE}/ingresses/web`;

/** The application never becomes ready, so each request is also an error. */
function applyShop() {
  const neverReady = { readinessProbe: { exec: { command: ['/bin/busybox', 'false'] }, periodSeconds: 3600 } };
  return apply(
    deployment(NAMESPACE, 'web', 1, podSpec('while true; do /bin/busybox sleep 0.1; done', neverReady)),
    service(NAMESPACE, 'web', { ports: [{ port: 80 }] }),
    ingress(NAMESPACE, 'web', HOST),
  );
}

function sendRequest() {
  const settings = readFileSync(join(process.env.KONTIKI_DATA_DIR, 'cluster.toml'), 'utf8');
  const port = Number(/ingress-ports = \[\s*(\d+)/.exec(settings)[1]);
  return new Promise((resolve, reject) => {
    get({ host: '127.0.0.1', port, headers: { host: HOST } }, (response) => resolve(response.resume())).on(
      'error',
      reject,
    );
  });
}

async function isRecorded(path, name) {
  const { series } = JSON.parse(await kubectl('get', '--raw', `${path}?usage=true`));
  return series[name].some((point) => point > 0);
}

function seePeak(page, title) {
  return see(region(page, 'Last hour').getByRole('figure', { name: title }), /peak [\d.]*[1-9]/);
}

export async function graphsShowThePastToTheNamespacesViewer({ open }) {
  await createNamespace(NAMESPACE);
  await applyShop();
  await eventually(async () => {
    await sendRequest();
    return (await isRecorded(INGRESS, 'errors')) && isRecorded(APPLICATION, 'cpu');
  });
  const podName = await kubectl('-n', NAMESPACE, 'get', 'pods', '-o', 'jsonpath={.items[0].metadata.name}');
  const nodeName = await kubectl('get', 'nodes', '-o', 'jsonpath={.items[0].metadata.name}');

  const token = await tokenWithRole(NAMESPACE, 'view');
  const viewer = await openWithToken(open, token);
  await visit(viewer, `pods/${NAMESPACE}/${podName}`);
  await seePeak(viewer, 'Memory');
  // An application keeps the usage of pods that are gone.
  await kubectl('-n', NAMESPACE, 'scale', 'deployment/web', '--replicas=0');
  await eventually(async () => (await kubectl('-n', NAMESPACE, 'get', 'pods', '-o', 'name')) === '');
  await visit(viewer, `applications/${NAMESPACE}/deployments/web`);
  for (const title of ['CPU', 'Memory', 'Requests', 'Errors']) await seePeak(viewer, title);
  await see(region(viewer, 'Last hour'), 'the whole Ingress web');
  await viewer.locator('.chart-plot').first().hover();
  await see(viewer.getByRole('figure', { name: 'Memory' }), /at \d\d:\d\d/);
  await visit(viewer, `objects/ingresses.networking.k8s.io/${NAMESPACE}/web`);
  await see(region(viewer, 'Rules'), HOST);
  await seePeak(viewer, 'Errors');

  const asViewer = `--as=system:serviceaccount:${NAMESPACE}:view`;
  for (const path of [`/api/v1/nodes/${nodeName}`, APPLICATION.replace(NAMESPACE, 'default')]) {
    await assert.rejects(kubectl(asViewer, 'get', '--raw', `${path}?usage=true`), /Forbidden/);
  }

  const admin = await open();
  await admin.setViewportSize({ width: 390, height: 700 });
  await visit(admin, `nodes/${nodeName}`);
  for (const title of ['CPU', 'Memory', 'Requests', 'Errors']) await seePeak(admin, title);
  assert.ok(await admin.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
}
