// Logging in, and what a user with few rights sees.

import assert from 'node:assert/strict';

import { button, link, region, rows, see, visit } from './support/browser.mjs';
import { apply, createNamespace, deployment, eventually, kubectl, podSpec, status } from './support/cluster.mjs';

export async function linkLogsInOnce({ open, startDashboard }) {
  const address = await startDashboard();
  const first = await open(address);
  await button(first, 'Log out').waitFor();
  assert.doesNotMatch(first.url(), /login/);

  await see((await open(address)).getByRole('main'), 'Open the newest link');
  await button(first, 'Log out').click();
  await see(first.getByRole('main'), 'Open the newest link');
}

export async function userWithFewRightsSeesLessAndNoErrors({ open }) {
  await createNamespace('team');
  const team = (replicas) =>
    deployment('team', 'api', replicas, podSpec('true', { resources: { requests: { cpu: '9000' } } }));
  await apply(team(2));
  await apply(team(1));
  await kubectl('-n', 'team', 'create', 'role', 'reader', '--verb=get,list,watch', '--resource=pods,deployments');
  await kubectl('-n', 'team', 'create', 'rolebinding', 'reader', '--role=reader', '--serviceaccount=team:default');
  const token = await kubectl('-n', 'team', 'create', 'token', 'default');
  const { apiEndpoint } = (await status()).members.find((member) => member.leader);

  const page = await open(`https://${apiEndpoint}/dashboard/`);
  await page.getByLabel('Bearer token').fill('wrong');
  await button(page, 'Log in').click();
  await see(page.getByRole('alert'), 'did not accept this token');
  await page.getByLabel('Bearer token').fill(token);
  await button(page, 'Log in').click();

  const lacks = async (...locators) => {
    await eventually(async () => (await page.getByLabel('Loading').count()) === 0);
    for (const locator of [page.getByRole('alert'), ...locators])
      assert.equal(await locator.count(), 0, String(locator));
  };
  const sections = page.getByRole('navigation', { name: 'Views' }).getByRole('link');
  await eventually(async () =>
    assert.deepEqual(await sections.allTextContents(), [
      'Overview',
      'Search',
      'Projects',
      'Applications',
      'Pods',
      'All kinds',
      'History',
    ]),
  );
  await see(region(page, 'Needs attention'), 'api', 'Insufficient cpu');
  await lacks(region(page, 'Leader'), region(page, 'Capacity'));

  await link(page, 'api').click();
  await see(region(page, 'Why it does not run'), 'Insufficient cpu');
  await link(page, 'YAML').waitFor();
  await lacks(link(page, 'Logs'), region(page, 'Events'), page.getByRole('main').getByRole('button'));

  await link(page.getByRole('main'), 'History').click();
  await button(page, 'Compare').click();
  await see(page.getByRole('dialog'), 'spec.replicas');
  await lacks(button(page, 'Undo last change'), button(page, 'Restore this version'));

  for (const [route, text] of [
    ['nodes', 'no access to nodes'],
    ['events', 'no access to events'],
    ['logs?of=team/deployments/api', 'no access to logs'],
    ['pods/default/other', 'no access to pods'],
    ['services', 'no access to Services'],
    ['ingresses', 'no access to Ingresses'],
    ['secrets', 'no access to secrets'],
    ['objects/secrets/team/keys', 'no access to secrets'],
    // Every ServiceAccount may also list ClusterTrustBundles.
    ['objects', '3 kinds'],
    ['search?q=team/api', /^Search2 objects(?! so far)/],
    ['yaml/deployments.apps/team/api', 'replicas: 1'],
    ['apply', 'may not change anything'],
  ]) {
    await visit(page, route);
    await see(page.getByRole('main'), text);
    await lacks(button(page, 'Edit'));
  }

  await link(page, 'Pods').click();
  await apply(team(3));
  await eventually(async () => (await rows(page).count()) === 3);
}
