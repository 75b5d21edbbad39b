// The backups and the standby copy on a claim's page.

import assert from 'node:assert/strict';

import { button, region, rows, see, visit } from './support/browser.mjs';
import { apply, createNamespace, kubectl } from './support/cluster.mjs';
import { openWithToken, tokenWithRole } from './support/logins.mjs';

async function createClaim(namespace) {
  await createNamespace(namespace);
  const spec = { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '1Mi' } } };
  await apply({ apiVersion: 'v1', kind: 'PersistentVolumeClaim', metadata: { namespace, name: 'db' }, spec });
  return `objects/persistentvolumeclaims/${namespace}/db`;
}

export async function backupsNeedTheRightsOfTheCommand({ open }) {
  const address = await createClaim('backup-rights');
  const admin = await open();
  await visit(admin, address);
  await see(region(admin, 'Backups'), 'This cluster does not back up volumes');

  // A request without the right would be a fault of the page.
  const page = await openWithToken(open, await tokenWithRole('backup-rights', 'admin'));
  const reviewed = page.waitForResponse((response) => response.request().postData()?.includes('/volumebackups'));
  await visit(page, address);
  assert.equal((await (await reviewed).json()).status.allowed, false);
  await region(page, 'Events').waitFor();
  assert.equal(await region(page, 'Backups').count(), 0);

  await kubectl('create', 'clusterrole', 'backups', '--verb=get', '--non-resource-url=/volumebackups/backup-rights/*');
  await kubectl(
    'create',
    'clusterrolebinding',
    'backups',
    '--clusterrole=backups',
    '--serviceaccount=backup-rights:admin',
  );
  await page.reload();
  await see(region(page, 'Backups'), 'This cluster does not back up volumes');
}

/** The tests' cluster has no destination for backups, so this test answers in its place. `tests/node` takes real ones. */
export async function backupsAreListedAndTaken({ open }) {
  const address = await createClaim('backups');
  const backup = (id, isConsistent) => ({
    id,
    isConsistent,
    unixMs: Date.now(),
    node: 'n1',
    sizeBytes: 2048,
    addedBytes: 1024,
  });
  const backups = [backup('aaaaaaaa11', false)];
  const status = { claim: 'backups/db', node: 'n1', ageSeconds: 7200, isOverdue: false, error: 'the hook failed' };
  const outcomes = [{ error: 'the node is down' }, { result: backup('bbbbbbbb22', true) }];
  const replies = {
    'GET /volumebackups': () => ({ result: [status] }),
    'GET /volumebackups/backups/db': () => ({ result: { repository: '/backups/db', backups } }),
    'POST /volumebackups/backups/db/backup': () => {
      const outcome = outcomes.shift();
      if (outcome.result) backups.push(outcome.result);
      status.error = outcome.error ?? null;
      return outcome;
    },
  };
  const page = await open();
  await page.route(/\/volumebackups/, (route) => {
    const reply = replies[`${route.request().method()} ${new URL(route.request().url()).pathname}`]();
    // A replica sends line feeds while it works.
    return route.fulfill({ contentType: 'application/json', body: `\n\n${JSON.stringify(reply)}` });
  });
  await visit(page, address);
  const card = region(page, 'Backups');
  await see(card, 'Failed', 'the hook failed', '2 h ago');
  await see(rows(card), 'aaaaaaaa', 'changing', '2 KiB');

  await button(card, 'Back up now').click();
  await see(card.getByRole('alert'), 'the node is down');
  await button(card, 'Back up now').click();
  await see(card, 'Backed up as bbbbbbbb', 'Up to date');
  await see(rows(card).first(), 'bbbbbbbb');
}

/** This test answers in place of the volume and its standby's node. `tests/node` has real ones. */
export async function standbyCopyShowsItsAgeAndItsProblem({ open }) {
  const address = await createClaim('standby');
  await kubectl('patch', 'pvc', 'db', '-n', 'standby', '-p', '{"spec":{"volumeName":"copied"}}');
  const record = { standby: { node: 'm2', name: 'pvc-1.btrfs' }, fencing: 'Off', copyProblem: 'the disk is full' };
  const metadata = { annotations: { 'storage.kontiki.io/standby': JSON.stringify(record) } };
  const directories = [{ name: 'pvc-1.btrfs', ageSeconds: 7200 }];
  const page = await open();
  await page.route(/\/api\/v1\/persistentvolumes\/copied/, (route) => route.fulfill({ json: { metadata } }));
  await page.route(/\/nodes\/m2\/proxy\/volumes/, (route) => route.fulfill({ json: { directories } }));
  await visit(page, address);
  await see(region(page, 'Standby copy'), 'm2', '2 h', 'kontiki retire', 'the disk is full');
}
