// Projects and their releases, and builds that are named by their commits.

import assert from 'node:assert/strict';

import { link, region, rows, see, visit } from './support/browser.mjs';
import { apply, configMap, createNamespace, deployment, podSpec, release } from './support/cluster.mjs';

const NAMESPACE = 'releases';
const CART = { id: 'a1b2c3d'.padEnd(40, '0'), subject: 'Fix the <b>cart</b>', isDirty: false };
const DRAFT = { id: 'e4f5a6b'.padEnd(40, '0'), subject: 'Try a new index', isDirty: true };
const BUILD = `registry.test/shop-web@sha256:${'1'.repeat(64)}`;

function record(project, number, fields) {
  const startedAt = new Date(Date.now() - 7_300_000).toISOString();
  const finishedAt = new Date(Date.parse(startedAt) + 42_000).toISOString();
  const images = [
    { workload: 'deployments/web', container: 'web', image: BUILD, commit: CART },
    { workload: 'deployments/db', container: 'db', image: 'postgres:17' },
  ];
  const common = { author: 'jane', command: 'compose up', startedAt, finishedAt, images, message: '' };
  return { namespace: NAMESPACE, project, number, ...common, outcome: 'Succeeded', ...fields };
}

/** Answers the requests for releases in place of the cluster. Returns the releases, which the test may change. */
async function serveReleases(page) {
  const items = [
    record('shop', 4, { commit: DRAFT, author: 'ben', outcome: 'RolledBack', message: 'web is not ready' }),
    record('shop', 3, { commit: CART, command: 'compose undo', restores: 1 }),
    record('shop', 1, { commit: CART }),
  ];
  const isReleases = ({ pathname }) => ['/releases', `/releases/${NAMESPACE}`].includes(pathname);
  await page.route(isReleases, (route) => route.fulfill({ json: { items } }));
  return items;
}

export async function projectsShowTheirReleases({ open }) {
  const page = await open();
  const releases = await serveReleases(page);
  await link(page, 'Projects').click();
  await see(rows(page), 'shop', 'a1b2c3d: Fix the <b>cart</b>', 'Rolled back', 'Release 4 by ben', '2 h ago');
  assert.equal(await rows(page).first().locator('[data-label="Current release"]').textContent(), '3');

  await link(page, 'shop').click();
  await see(region(page, 'Release 4'), 'Rolled back', 'web is not ready', 'e4f5a6b with uncommitted changes');
  const current = region(page, 'Release 3');
  await see(current, 'current', 'jane', '42 s', 'Release 1', 'shop-web at a1b2c3d', 'postgres:17');
  assert.doesNotMatch(await current.textContent(), /sha256|--to/);
  await see(region(page, 'Release 1'), `kontiki compose -p shop -n ${NAMESPACE} undo --to 1`);

  releases.unshift(record('shop', 5, { outcome: 'Running', finishedAt: undefined }));
  await see(region(page, 'Release 5'), 'Running');
  await see(current, 'current');
}

export async function releasesOfApplyAreShown({ open }) {
  await createNamespace(NAMESPACE);
  for (const version of ['1', '2']) await release(NAMESPACE, 'tools', configMap(NAMESPACE, 'tools', { version }));
  const page = await open();
  await link(page, 'Projects').click();
  await link(page, 'tools').click();
  await see(region(page, 'Release 2'), 'current', 'Succeeded');
  await see(region(page, 'Release 1'), `kontiki undo --project tools -n ${NAMESPACE} --to 1`);
}

export async function buildsOfWorkloadsAndPodsAreNamedByCommit({ open }) {
  await createNamespace(NAMESPACE);
  // The pod stays pending, so that no node tries to pull the image.
  const spec = { ...podSpec('true', { image: BUILD }), schedulerName: 'none' };
  // There is no pod at first, because the list would soon show its problem in place of the image.
  await apply(deployment(NAMESPACE, 'web', 0, spec));
  const page = await open();
  await serveReleases(page);
  await visit(page, 'applications?q=a1b2c3d');
  await see(rows(page), 'web', 'shop-web at a1b2c3d');
  await apply(deployment(NAMESPACE, 'web', 1, spec));
  await link(page, 'web').click();
  await see(page.getByTitle(BUILD), 'shop-web at a1b2c3d');
  await region(page, 'Pods').getByRole('link', { name: /^web-/ }).click();
  await see(region(page, 'Containers'), 'shop-web at a1b2c3d');
}

export async function olderClusterIsToldToUpgradeForReleases({ open }) {
  const page = await open();
  await page.route(
    ({ pathname }) => pathname === '/releases',
    (route) => route.fulfill({ status: 404, json: { message: 'not found' } }),
  );
  await visit(page, 'projects');
  await see(page.getByRole('main'), 'The releases are not available', 'kontiki upgrade');
}
