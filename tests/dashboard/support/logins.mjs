// The ways to the page that take a token: a replica, and a gateway.

import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { promisify } from 'node:util';

import { button } from './browser.mjs';
import { eventually, kubectl, startKontiki, status } from './cluster.mjs';

const { KONTIKI, KONTIKI_DATA_DIR } = process.env;

/** The token of a new ServiceAccount that has one of the default roles, such as `view`, in its namespace. */
export async function tokenWithRole(namespace, role) {
  const run = (...args) => kubectl('-n', namespace, 'create', ...args);
  await run('serviceaccount', role);
  await run('rolebinding', role, `--clusterrole=${role}`, `--serviceaccount=${namespace}:${role}`);
  return run('token', role);
}

/** Opens the page at an address, by default the leader's, and logs in. */
export async function openWithToken(open, token, address) {
  address ??= (await status()).members.find((member) => member.leader).apiEndpoint;
  const page = await open(`https://${address}/dashboard/`);
  await page.getByLabel('Bearer token').fill(token);
  await button(page, 'Log in').click();
  await page.getByRole('heading', { level: 1, name: 'Overview' }).waitFor();
  return page;
}

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  await promisify(server.close).call(server);
  return port;
}

/** Joins a gateway to the cluster, and passes its address to `use`. */
export async function withGateway(use) {
  const folder = mkdtempSync(join(KONTIKI_DATA_DIR, 'gateway-'));
  const { stdout } = await promisify(execFile)(KONTIKI, ['token', 'create', '--role', 'gateway']);
  const tokenFile = join(folder, 'join-token');
  writeFileSync(tokenFile, stdout.split('\n')[0], { mode: 0o600 });
  const printed = /^\s*kontiki (gateway .*)$/m.exec(stdout)[1].replace('join-token', tokenFile).split(' ');
  const port = await freePort();
  const address = `127.0.0.1:${port}`;
  const flags = ['--name', `gateway-${port}`, '--listen', address, '--data-dir', join(folder, 'data')];
  const gateway = startKontiki(...printed, ...flags);
  try {
    await eventually(async () => {
      const socket = connect(port, '127.0.0.1');
      await once(socket, 'connect').finally(() => socket.destroy());
    });
    await use(address);
  } finally {
    await gateway.stop();
  }
}
