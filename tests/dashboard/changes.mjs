// Editing, scaling, restarting, deleting and draining.

import assert from 'node:assert/strict';

import { button, confirm, link, region, rows, see, visit } from './support/browser.mjs';
import {
  apply,
  createNamespace,
  defineKites,
  deployment,
  eventually,
  get,
  IDLE,
  kite,
  kubectl,
  pod,
  podSpec,
  secret,
  startKontiki,
} from './support/cluster.mjs';

async function edit(page, change) {
  const editor = page.getByRole('textbox', { name: 'YAML' });
  await editor.fill(change(await editor.inputValue()));
  await button(page, 'Plan').click();
}

async function save(page) {
  await button(page, 'Save').click();
  await button(page, 'Edit').waitFor();
}

export async function yamlIsEditedThroughAPlan({ open }) {
  await createNamespace('edit');
  const env = [
    { name: 'KEEP', value: 'a' },
    { name: 'DROP', value: 'b' },
  ];
  await apply(deployment('edit', 'mill', 0, { ...podSpec(IDLE, { env }), nodeSelector: { disk: 'none' } }));
  // The controller's first change to the Deployment would conflict with the edit.
  await kubectl('-n', 'edit', 'rollout', 'status', 'deployment/mill');
  const page = await open();
  const plan = region(page, 'Plan');
  await visit(page, 'applications/edit/deployments/mill');
  await link(page, 'YAML').click();
  await button(page, 'Edit').click();
  const original = await page.getByRole('textbox', { name: 'YAML' }).inputValue();
  assert.doesNotMatch(original, /managedFields|^status:/m);

  for (const [text, error] of [
    [original.replace('replicas:', 'replikas:'), 'unknown field'],
    [`${original}---\nkind: Pod\n`, 'several documents'],
    [original.replace(/ +resourceVersion.*\n/, ''), 'Keep the line'],
  ]) {
    await edit(page, () => text);
    await see(plan.getByRole('alert'), error);
    assert.ok(await button(page, 'Save').isDisabled());
  }

  await edit(page, () =>
    original
      .replace('replicas: 0', 'replicas: 1')
      .replace(/ +- name: DROP\n.*\n/, '')
      .replace(/ +nodeSelector:\n.*\n/, ''),
  );
  await see(plan, '1 to update', /New pods:\s*1 on /);
  await see(plan.locator('del'), 'DROP');
  assert.equal((await get('edit', 'deployment/mill')).spec.replicas, 0);

  // A new status is no conflict, but a new label is.
  const touchStatus = (collisionCount) =>
    kubectl(
      'patch',
      '-n',
      'edit',
      'deployment/mill',
      '--subresource=status',
      '-p',
      JSON.stringify({ status: { collisionCount } }),
    );
  await kubectl('label', '-n', 'edit', 'deployment/mill', 'owner=other');
  await button(page, 'Save').click();
  await see(plan, 'nothing was saved', 'owner: other');
  assert.equal((await get('edit', 'deployment/mill')).spec.replicas, 0);
  await button(page, 'Plan my text anyway').click();
  await see(plan.locator('del'), 'owner: other');
  await touchStatus(1);
  await save(page);

  const { spec, metadata } = await get('edit', 'deployment/mill');
  assert.deepEqual(
    [spec.replicas, spec.template.spec.containers[0].env, spec.template.spec.nodeSelector],
    [1, [env[0]], undefined],
  );
  assert.equal(metadata.annotations['kubectl.kubernetes.io/last-applied-configuration'], undefined);
}

export async function editKeepsWhatItDoesNotChange({ open }) {
  await createNamespace('intact');
  await defineKites();
  await apply(
    { ...secret('intact', 'keys', { kept: 'first', changed: 'second' }), data: { binary: '/9j/' } },
    kite('intact', 'box', { spec: { colour: 'red' }, status: { height: 3 } }),
  );
  await kubectl('patch', '-n', 'intact', 'kite/box', '--type=merge', '-p', '{"spec": {"serial": 9007199254740993}}');
  const page = await open();

  await visit(page, 'yaml/secrets/intact/keys');
  await button(page, 'Show values').click();
  await button(page, 'Edit').click();
  await edit(page, (text) => `${text}stringData:\n  changed: third\n`);
  await see(region(page, 'Plan'), 'data.changed', '(hidden)');
  assert.doesNotMatch(
    await region(page, 'Plan').innerText(),
    new RegExp(['third', ...['first', 'second', 'third'].map(btoa)].join('|')),
  );
  await save(page);
  const { data, metadata } = await get('intact', 'secret/keys');
  assert.deepEqual(data, { binary: '/9j/', kept: btoa('first'), changed: btoa('third') });
  assert.equal(metadata.annotations, undefined);

  await visit(page, 'yaml/kites.example.com/intact/box');
  await button(page, 'Edit').click();
  await edit(page, (text) => text.replace('colour: red', 'colour: blue'));
  await save(page);
  const stored = await kubectl(
    'get',
    '-n',
    'intact',
    'kite/box',
    '-o',
    'jsonpath={.spec.colour} {.spec.serial} {.status.height}',
  );
  assert.equal(stored, 'blue 9007199254740993 3');
}

export async function applicationIsScaledRestartedAndDeleted({ open }) {
  await createNamespace('acts');
  await apply(deployment('acts', 'pump', 1, podSpec(IDLE)));
  const pods = async () => (await kubectl('get', 'pods', '-n', 'acts', '-o', 'name')).split('\n').filter(Boolean);
  const page = await open();
  await visit(page, 'applications/acts/deployments/pump');

  await button(page, 'Delete').click();
  await button(page, 'Cancel').click();
  await confirm(page, 'Scale', async (dialog) => {
    await dialog.getByLabel('Replicas').fill('3');
    await eventually(() => button(dialog, 'Scale').isEnabled());
    await dialog.getByLabel('Replicas').fill('-1');
    await eventually(() => button(dialog, 'Scale').isDisabled());
    await dialog.getByLabel('Replicas').fill('2');
  });
  await see(page.getByRole('main'), '2 of 2 ready');

  const before = await pods();
  await confirm(page, 'Restart');
  await eventually(async () => {
    const now = await pods();
    return now.length === 2 && !now.some((name) => before.includes(name));
  });

  await confirm(page, 'Delete');
  await see(page.getByRole('heading', { level: 1 }), 'Applications');
  await eventually(async () => (await pods()).length === 0);
}

export async function drainRespectsBudgets({ open }) {
  await createNamespace('drain');
  const agent = startKontiki('agent', '--hollow', '1', '--hollow-start-ms', '0', '--node-name', 'spare');
  const name = await eventually(async () => /spare.*/.exec(await kubectl('get', 'nodes', '-o', 'name'))?.[0] ?? false);
  try {
    const spec = { ...podSpec(IDLE), nodeSelector: { 'kubernetes.io/hostname': name } };
    const daemon = deployment('drain', 'daemon', undefined, spec);
    const budget = { minAvailable: 1, selector: { matchLabels: { app: 'guarded' } } };
    await apply(
      deployment('drain', 'guarded', 1, spec),
      { ...daemon, kind: 'DaemonSet' },
      pod('drain', 'lonely', spec),
      {
        apiVersion: 'policy/v1',
        kind: 'PodDisruptionBudget',
        metadata: { namespace: 'drain', name: 'guard' },
        spec: budget,
      },
    );
    const running = async () =>
      (await kubectl('get', 'pods', '-n', 'drain', '--field-selector', 'status.phase=Running', '-o', 'name')).match(
        /(?<=pod\/)[a-z]+/g,
      );
    await eventually(async () => assert.deepEqual(await running(), ['daemon', 'guarded', 'lonely']));
    const page = await open();
    await visit(page, `nodes/${name}`);

    await confirm(page, 'Cordon');
    await see(page.locator('main > header'), 'Cordoned');
    await confirm(page, 'Uncordon');
    await confirm(page, 'Drain', async (dialog) => {
      await see(dialog, 'drain/lonely: no controller replaces it');
      assert.ok(await button(dialog, 'Drain').isDisabled());
      await dialog.getByLabel('Evict these pods too').check();
    });
    await see(rows(region(page, 'Drain')), 'guarded', 'Blocked', 'disruption budget');
    await eventually(async () => assert.deepEqual(await running(), ['daemon', 'guarded']));

    await kubectl('delete', 'pdb', '-n', 'drain', 'guard');
    await see(region(page, 'Drain'), 'Drained');
    assert.deepEqual(await running(), ['daemon']);
    assert.equal((await get('', `node/${name}`)).spec.unschedulable, true);
  } finally {
    await agent.stop();
    await kubectl('delete', 'deployments,daemonsets', '-n', 'drain', '--all');
    await kubectl('delete', 'node', name);
  }
}
