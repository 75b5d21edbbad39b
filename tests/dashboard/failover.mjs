// The page carries on when the leader, to which it is connected, is killed.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { region, rows, see, visit } from './support/browser.mjs';
import { apply, createNamespace, eventually, kubectl, pendingPod, pod, podSpec, status } from './support/cluster.mjs';

const { KONTIKI_DATA_DIR, KUBECONFIG } = process.env;

export async function killedLeaderLosesNoRowsOrLines({ open, startDashboard }) {
  await createNamespace('failover');
  const counter = podSpec('i=0; while true; do echo $((i += 1)); /bin/busybox sleep 0.2; done');
  await apply(pod('failover', 'counter', counter), pendingPod('failover', 'kept'), pendingPod('failover', 'removed'));
  const leader = (await status()).members.find((member) => member.leader);
  const kubeconfig = join(KONTIKI_DATA_DIR, 'kubeconfig-leader');
  writeFileSync(
    kubeconfig,
    readFileSync(KUBECONFIG, 'utf8').replace(/server: .*/, `server: https://${leader.apiEndpoint}`),
  );
  const openAtLeader = async () => open(await startDashboard('--kubeconfig', kubeconfig));
  const [pods, logs] = [await openAtLeader(), await openAtLeader()];

  await visit(logs, 'logs?of=failover/pods/counter');
  const numbers = async () => (await logs.getByRole('log').locator('.text').allTextContents()).map(Number);
  await eventually(async () => (await numbers()).length > 0);
  await visit(pods, 'pods?q=failover');
  const names = () => rows(pods).locator('td:first-child a').allTextContents();
  await eventually(async () => assert.deepEqual(await names(), ['counter', 'kept', 'removed']));
  const kept = await rows(pods).filter({ hasText: 'kept' }).elementHandle();
  const reconnected = Promise.all(
    [pods, logs].map((page) => page.waitForEvent('websocket', (socket) => /\/(pods|log)\?/.test(socket.url()))),
  );

  process.kill(Number(readFileSync(join(KONTIKI_DATA_DIR, 'run', `${leader.name}.pid`), 'utf8')), 'SIGKILL');
  await eventually(() => apply(pendingPod('failover', 'added')));
  await eventually(() => kubectl('delete', 'pod', '-n', 'failover', 'removed', '--ignore-not-found'));
  await reconnected;

  await eventually(async () => assert.deepEqual(await names(), ['added', 'counter', 'kept']));
  assert.ok(await kept.evaluate((row) => row.isConnected), 'a row has disappeared in between');
  const written = Number(await eventually(() => kubectl('logs', '-n', 'failover', 'counter', '--tail=1')));
  await eventually(async () => (await numbers()).at(-1) > written);
  const shown = await numbers();
  assert.deepEqual(
    shown,
    shown.map((_, index) => shown[0] + index),
  );

  await visit(pods, '');
  await see(region(pods, 'Fault tolerance'), 'None may fail', '2 of 3 replicas up');
  await see(rows(region(pods, 'Replicas')), leader.name, 'Unreachable');
  await see(pods.getByRole('status'), 'Live');
}
