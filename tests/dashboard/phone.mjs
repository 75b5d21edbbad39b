// Every view fits a phone.

import assert from 'node:assert/strict';

import { button, link, see, visit } from './support/browser.mjs';
import {
  apply,
  configMap,
  createNamespace,
  deployment,
  eventually,
  IDLE,
  kubectl,
  podSpec,
  service,
} from './support/cluster.mjs';

const NAME = 'an-application-whose-name-is-longer-than-a-phone-is-wide';

/** Runs in the page, and returns the elements that stick out of the screen or scroll sideways. */
function overflowing() {
  const isTooWide = (element) =>
    element.getBoundingClientRect().right > innerWidth ||
    (element.matches('.scroll') && element.scrollWidth > element.clientWidth);
  const elements = document.querySelectorAll(
    'main, dialog, .card, .scroll, .button, select, input:not(.hidden), h1, td',
  );
  return [
    document.documentElement.scrollWidth > innerWidth && 'the page',
    ...[...elements].filter(isTooWide).map((it) => it.textContent.slice(0, 80)),
  ].filter(Boolean);
}

export async function everyViewFitsAPhone({ open }) {
  await createNamespace('phone');
  await apply(
    deployment('phone', NAME, 1, podSpec(`echo ${NAME}; ${IDLE}`)),
    service('phone', NAME, { type: 'NodePort', ports: [{ port: 80 }] }),
    configMap('phone', NAME, { [NAME]: NAME.repeat(3) }),
  );
  const pod = await eventually(() => kubectl('get', 'pods', '-n', 'phone', '-o', 'jsonpath={.items[0].metadata.name}'));
  const node = await kubectl('get', 'nodes', '-o', 'jsonpath={.items[0].metadata.name}');
  const page = await open();
  await page.setViewportSize({ width: 360, height: 740 });
  const fits = async (what) => {
    await eventually(async () => (await page.getByLabel('Loading').count()) === 0);
    assert.deepEqual(await page.evaluate(overflowing), [], what);
    assert.ok(await page.locator('.cluster').isVisible());
  };

  await button(page, 'Menu').click();
  await link(page, 'Pods').waitFor();
  for (const title of (
    await page.getByRole('navigation', { name: 'Views' }).getByRole('link').allTextContents()
  ).reverse()) {
    await link(page.getByRole('navigation', { name: 'Views' }), title).click();
    await see(page.getByRole('heading', { level: 1 }), title);
    await page.getByRole('navigation', { name: 'Views' }).waitFor({ state: 'hidden' });
    await fits(title);
    await button(page, 'Menu').click();
  }
  await button(page, 'Menu').click();

  for (const [route, text] of [
    [`nodes/${node}`, 'Container runtime'],
    [`pods/phone/${pod}`, 'Containers'],
    [`objects/services/phone/${NAME}`, 'Selector'],
    [`objects/configmaps/phone/${NAME}`, NAME.repeat(3)],
    [`yaml/configmaps/phone/${NAME}`, 'apiVersion'],
    // The timestamps of the previous page end in Z.
    [`logs?of=phone/deployments/${NAME}`, /\d\d:\d\d:\d\d(?!Z)/],
    [`history?kind=configmaps&namespace=phone&name=${NAME}`, 'Revision'],
    ['search?q=phone', 'ReplicaSet'],
    [`applications/phone/deployments/${NAME}`, 'NodePort'],
  ]) {
    await visit(page, route);
    await see(page.getByRole('main'), text);
    await fits(route);
  }
  await button(page, 'Scale').click();
  await page.getByRole('dialog').waitFor();
  await fits('a dialog');
}
