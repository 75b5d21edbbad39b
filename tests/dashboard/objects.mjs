// Services, routes, configuration, claims and custom kinds, and the search across them.

import assert from 'node:assert/strict';

import { button, confirm, link, region, rows, see, visit } from './support/browser.mjs';
import {
  apply,
  applyClientSide,
  configMap,
  createNamespace,
  defineKites,
  deployment,
  eventually,
  get,
  IDLE,
  ingress,
  kite,
  kubectl,
  podSpec,
  secret,
  service,
} from './support/cluster.mjs';

export async function everyPageNamesTheCluster({ open }) {
  const context = await kubectl('config', 'current-context');
  const page = await open();
  await link(page, 'Pods').click();
  await eventually(async () => assert.equal(await page.title(), `Pods · ${context} · Kontiki`));
  assert.equal(await page.locator('.cluster').innerText(), context);
}

export async function servicesAndRoutesLinkToTheApplication({ open }) {
  await createNamespace('links');
  const serve = 'echo "the shop is open" >/index.html; exec /bin/busybox httpd -f -p 28417 -h /';
  const gatewayApi = (kind, name, spec) => ({
    apiVersion: 'gateway.networking.k8s.io/v1',
    kind,
    metadata: { namespace: 'links', name },
    spec,
  });
  await apply(
    deployment('links', 'store', 1, podSpec(serve)),
    service('links', 'store', { type: 'NodePort', ports: [{ port: 80, targetPort: 28417 }] }),
    service('links', 'inner', { ports: [{ port: 5432 }] }),
  );
  const { nodePort } = (await get('links', 'service/store')).spec.ports[0];
  const page = await open();
  const opensShop = (locator) =>
    eventually(async () => {
      const [tab] = await Promise.all([page.context().waitForEvent('page'), locator.click()]);
      try {
        assert.match(await tab.locator('body').innerText(), /the shop is open/);
        assert.equal(await tab.evaluate(() => window.opener), null);
      } finally {
        await tab.close();
      }
    });

  await link(page, 'Services').click();
  await page.getByLabel('Namespace').selectOption('links');
  await opensShop(link(page, `localhost:${nodePort}`));
  await link(page, 'inner').click();
  await see(page.getByRole('main'), 'port-forward service/inner 5432:5432', 'No pod has the labels');

  await apply(
    ingress('links', 'store', 'store.localhost'),
    gatewayApi('Gateway', 'front', {
      gatewayClassName: 'kontiki',
      listeners: [{ name: 'web', protocol: 'HTTP', port: 28418 }],
    }),
    gatewayApi('HTTPRoute', 'gate', {
      parentRefs: [{ name: 'front' }],
      hostnames: ['gate.localhost'],
      rules: [{ backendRefs: [{ name: 'store', port: 80 }] }],
    }),
  );
  await link(page, 'Ingresses').click();
  await opensShop(link(page, 'gate.localhost:28418'));
  await link(page, 'gate').click();
  await link(region(page, 'Rules'), 'store').click();
  await see(page.getByRole('main'), '1 of 1 pod ready');
  await page.getByTitle('Healthy').click();
  await see(region(page, 'Services'), 'store.localhost', 'gate.localhost:28418', `localhost:${nodePort}`);
  await opensShop(link(page, 'Open').and(page.locator('[href^="http://store.localhost"]')));
  await kubectl('delete', '-n', 'links', 'ingress/store', 'gateway/front');
}

export async function secretValuesStayOnTheServerUntilAskedFor({ open }) {
  await createNamespace('vault');
  const password = 'correct-horse';
  await applyClientSide(secret('vault', 'login', { password }));
  const page = await open();
  const bodies = [];
  // The page still polls when it is closed, and those responses cannot be read.
  const read = async (request) => (await request.response()).text();
  page.on('requestfinished', (request) => bodies.push(read(request).catch(() => '')));
  page.on('websocket', (socket) => socket.on('framereceived', ({ payload }) => bodies.push(String(payload))));
  const hasArrived = async () =>
    (await Promise.all(bodies)).some((body) => body.includes(password) || body.includes(btoa(password)));

  for (const [route, text] of [
    ['search?q=vault/login', 'Secret'],
    ['history?kind=secrets&namespace=vault&name=login', 'Created'],
    ['yaml/secrets/vault/login', 'contains its values'],
  ]) {
    await visit(page, route);
    await see(page.getByRole('main').locator('.card'), text);
  }
  await link(page, 'Secrets').click();
  await see(rows(page), 'login', 'vault', 'Opaque');
  await link(page, 'login').click();
  await see(region(page, 'Data'), 'hidden');
  assert.equal(await hasArrived(), false);

  await button(page, 'Show values').click();
  await see(region(page, 'Data'), 'password', password);
  await eventually(hasArrived);
  await link(page, 'Secrets').click();
  await link(page, 'login').click();
  await see(region(page, 'Data'), 'hidden');
  await confirm(page, 'Delete');
  assert.equal(await kubectl('get', 'secrets', '-n', 'vault', '-o', 'name'), '');
}

export async function configMapsAndClaimsShowTheirUsers({ open }) {
  await createNamespace('uses');
  const spec = podSpec(IDLE, { envFrom: [{ configMapRef: { name: 'options' } }] });
  const volumes = [{ name: 'files', persistentVolumeClaim: { claimName: 'files' } }];
  await apply(
    { ...configMap('uses', 'options', { greeting: 'grüß dich' }), binaryData: { logo: '/9j/' } },
    {
      apiVersion: 'v1',
      kind: 'PersistentVolumeClaim',
      metadata: { namespace: 'uses', name: 'files' },
      spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '1Mi' } } },
    },
    deployment('uses', 'reader', 0, { ...spec, volumes }),
  );
  const page = await open();
  await link(page, 'ConfigMaps').click();
  await see(rows(page), 'options', 'reader');
  await link(page, 'options').click();
  await see(region(page, 'Data'), 'grüß dich', 'binary, 3 B');
  await link(page, 'reader').click();
  await link(page, 'files').click();
  await see(page.getByRole('main'), 'Pending', '1Mi requested', 'reader');

  await confirm(page, 'Delete', async (dialog) => {
    await see(dialog, 'all its data');
    assert.ok(await button(dialog, 'Delete').isDisabled());
    await dialog.getByLabel('Type its name').fill('files');
  });
  await see(page.getByRole('heading', { level: 1 }), 'Volume claims');
  await eventually(async () => (await kubectl('get', 'pvc', '-n', 'uses', '-o', 'name')) === '');

  // In a URL of the API, this name would select the namespace.
  await visit(page, 'objects/configmaps/uses/..');
  await see(page.getByRole('main'), 'no view at this address');
}

export async function customKindsAreListedAndFound({ open }) {
  await createNamespace('sky');
  await defineKites();
  const conditions = [{ type: 'Aloft', status: 'False', reason: 'NoWind' }];
  await apply(
    kite('sky', 'falcon', { spec: { colour: 'amber' }, status: { conditions } }),
    deployment('sky', 'falconer', 0, podSpec(IDLE)),
  );
  await kubectl('label', '-n', 'sky', 'kite/falcon', 'shape=delta');
  const page = await open();
  await link(page, 'All kinds').click();
  await link(region(page, 'example.com'), 'Kite').click();
  await see(page.locator('thead'), 'Colour');
  await see(rows(page), 'falcon', 'amber');
  await apply(kite('sky', 'swift', { spec: { colour: 'teal' } }));
  await see(rows(page), 'swift', 'teal');

  await page.keyboard.press('Control+k');
  await page.locator('[type=search]:focus').waitFor();
  await page.keyboard.type('falcon');
  const found = (...names) =>
    eventually(async () => assert.deepEqual((await rows(page).getByRole('link').allTextContents()).slice(0, 2), names));
  await found('falcon', 'falconer');
  await page.getByRole('searchbox').fill('shape=delta');
  await found('falcon');
  await page.keyboard.press('Enter');
  await see(region(page, 'Conditions'), 'Aloft', 'NoWind');
  await see(region(page, 'YAML'), 'colour: amber');
}
