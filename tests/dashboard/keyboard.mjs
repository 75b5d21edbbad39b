// The page works without a mouse, and live changes leave the focus where it is.

import assert from 'node:assert/strict';

import { button, link, region, rows, see } from './support/browser.mjs';
import { apply, configMap, createNamespace, eventually, kubectl, pendingPod } from './support/cluster.mjs';

const MAX_TABS = 40;

function hasFocus(locator) {
  return locator.evaluate((element) => element === document.activeElement);
}

/** Presses Tab until an element has the focus, and checks that the focus can be seen. */
async function tabTo(page, locator) {
  await locator.waitFor();
  for (let tabs = 0; !(await hasFocus(locator)); tabs++) {
    assert.ok(tabs < MAX_TABS, `Tab does not reach ${locator}`);
    await page.keyboard.press('Tab');
  }
  assert.equal(await locator.evaluate((element) => getComputedStyle(element).outlineStyle), 'solid');
}

async function activate(page, locator) {
  await tabTo(page, locator);
  await page.keyboard.press('Enter');
}

function titleHasFocus(page, name) {
  return eventually(() => hasFocus(page.getByRole('heading', { level: 1, name })));
}

export async function keyboardAloneAppliesAndUndoes({ open }) {
  await createNamespace('keys');
  await apply(configMap('keys', 'typed', { by: 'mouse' }));
  const value = () => kubectl('get', 'configmap', '-n', 'keys', 'typed', '-o', 'jsonpath={.data.by}');
  const page = await open();

  await activate(page, link(page, 'Apply'));
  await titleHasFocus(page, 'Apply');
  await tabTo(page, page.getByLabel('YAML or JSON'));
  await page.keyboard.insertText(JSON.stringify(configMap('keys', 'typed', { by: 'keyboard' })));
  await page.keyboard.press('Control+Enter');
  await see(region(page, 'Plan'), '1 to update');
  await activate(page, button(page, 'Apply'));
  await see(region(page, 'Plan'), 'Applied 1 object');
  assert.equal(await value(), 'keyboard');

  await page.keyboard.type('gh');
  await titleHasFocus(page, 'History');
  await tabTo(page, page.getByLabel('Kind'));
  // A list jumps to the next entry that starts with the key. Whole words would depend on the pace of typing.
  await eventually(async () => {
    await page.keyboard.press('c');
    return (await page.getByLabel('Kind').inputValue()) === 'configmaps';
  });
  await tabTo(page, page.getByRole('searchbox'));
  await page.keyboard.type('keys/typed\n');

  const undo = button(page, 'Undo last change');
  await activate(page, undo);
  await page.getByRole('dialog').waitFor();
  await page.keyboard.press('Escape');
  await eventually(() => hasFocus(undo));
  await page.keyboard.press('Enter');
  await see(page.getByRole('dialog').locator('ins'), 'mouse');
  await activate(page, button(page, 'Restore this version'));
  await eventually(async () => (await value()) === 'mouse');
}

export async function liveChangesLeaveTheFocus({ open }) {
  await createNamespace('focus');
  await apply(pendingPod('focus', 'held-m'));
  const page = await open();
  await page.keyboard.type('gp');
  await titleHasFocus(page, 'Pods');
  await page.getByRole('searchbox').waitFor();

  await page.keyboard.type('/hel');
  await apply(pendingPod('focus', 'held-z'));
  await see(rows(page), 'held-z');
  await page.keyboard.type('d-');
  assert.equal(await page.getByRole('searchbox').inputValue(), 'held-');
  await eventually(async () => (await rows(page).count()) === 2);

  // These push the focused row beyond the first page.
  await tabTo(page, link(page, 'held-m'));
  await apply(...Array.from({ length: 50 }, (_, index) => pendingPod('focus', `held-a${index}`)));
  await see(page.getByRole('navigation', { name: 'Pages' }), 'of 52');
  await page.keyboard.press('Enter');
  await titleHasFocus(page, 'held-m');
}
