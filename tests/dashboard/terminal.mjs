// A terminal in a container: real programs, the three ways to the page, and the viewer's rights.

import assert from 'node:assert/strict';

import { button, link, see, visit } from './support/browser.mjs';
import { apply, createNamespace, eventually, kubectl, pod, podSpec } from './support/cluster.mjs';
import { openWithToken, tokenWithRole, withGateway } from './support/logins.mjs';

/** The image has nothing but /bin/busybox. */
const WITH_SHELL = '/bin/busybox --install -s /bin; echo installed; exec sleep 3600';

async function startShellPod(namespace) {
  await createNamespace(namespace);
  await apply(pod(namespace, 'box', podSpec(WITH_SHELL)));
  await eventually(async () => (await kubectl('-n', namespace, 'logs', 'box')) === 'installed');
}

function lines(page) {
  return page.locator('.terminal-lines > div');
}

async function enter(page, text) {
  await page.keyboard.type(text);
  await page.keyboard.press('Enter');
}

async function openTerminal(page, namespace) {
  await visit(page, `pods/${namespace}/box`);
  await link(page, 'Terminal').click();
  await see(lines(page), '#');
}

export async function terminalRunsAShellAndAnEditor({ open }) {
  await startShellPod('terminal');
  const page = await open();
  await openTerminal(page, 'terminal');

  // `g p` and `?` are shortcuts of the page.
  await enter(page, String.raw`printf 'gp? \033[31m<b>%s</b>\033[m\n' grün`);
  const red = lines(page).getByText('<b>grün</b>', { exact: true });
  assert.equal(await red.evaluate((span) => getComputedStyle(span).color), 'rgb(238, 111, 105)');

  await enter(page, 'vi /note');
  await see(lines(page), '- /note');
  assert.equal(await red.count(), 0);
  await page.keyboard.type('i');
  await page.getByLabel('Terminal input').evaluate((field) => {
    const clipboardData = new DataTransfer();
    clipboardData.setData('text/plain', 'one\r\ntwo');
    field.dispatchEvent(new ClipboardEvent('paste', { clipboardData, bubbles: true }));
  });
  await page.keyboard.press('ArrowUp');
  await page.keyboard.type('!');
  await page.keyboard.press('Escape');
  await see(lines(page), '- /note [Modified]');
  await enter(page, ':wq');
  await red.waitFor();
  assert.equal(await kubectl('-n', 'terminal', 'exec', 'box', '--', 'cat', '/note'), 'one!\ntwo');

  await enter(page, 'seq 5000');
  await see(lines(page), /^5000$/);
  await see(lines(page), /^3500$/);
  assert.equal(
    await lines(page)
      .filter({ hasText: /^2500$/ })
      .count(),
    0,
  );
  await enter(page, 'yes');
  await see(lines(page), /^y$/);
  await page.keyboard.press('Control+c');
  await see(lines(page).last(), '#');
  await enter(page, 'for i in 1 2 3; do sleep 0.2; echo line$i; done');
  await see(lines(page), /^line3$/);
  await eventually(() =>
    page.locator('.terminal-viewport').evaluate((it) => it.scrollHeight - it.scrollTop - it.clientHeight < 2),
  );

  // The session outlasts a look at another view.
  await visit(page, 'pods/terminal/box');
  await link(page, 'Terminal').click();
  await see(lines(page), /^line3$/);
  await enter(page, 'exit 3');
  await see(page.getByRole('status'), 'exit code 3');

  // The field keeps the focus while the page is drawn.
  await page.getByLabel('Command').fill('echo ');
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await page.keyboard.type('"two  words"');
  await button(page, 'New session').click();
  await see(page.getByRole('status'), 'The command has ended.');
  await eventually(async () => assert.equal(await lines(page).first().textContent(), 'two  words'));
}

export async function terminalFitsAPhoneAndHasItsMissingKeys({ open }) {
  await startShellPod('phone-terminal');
  const page = await open();
  await openTerminal(page, 'phone-terminal');
  const wideRows = await lines(page).count();
  await page.setViewportSize({ width: 390, height: 700 });
  await eventually(async () => (await lines(page).count()) < wideRows);

  // A phone's keyboard sends text without keys. The new size may reach the container after the text.
  await page.keyboard.insertText('until stty size | grep " 4.$"; do sleep 0.2; done; sleep 3600');
  await page.keyboard.press('Enter');
  await see(lines(page), /^\d+ 4\d$/);
  await button(page, 'Ctrl').click();
  await page.keyboard.insertText('c');
  await see(lines(page), '^C');
  await button(page, 'ArrowUp').click();
  await eventually(async () => (await lines(page).filter({ hasText: 'stty size' }).count()) === 2);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
}

export async function terminalHasTheViewersRightsAtAReplicaAndAGateway({ open }) {
  await startShellPod('exec-rights');
  const editor = await tokenWithRole('exec-rights', 'edit');
  const useShell = async (address) => {
    const page = await openWithToken(open, editor, address);
    await openTerminal(page, 'exec-rights');
    await enter(page, 'echo $((6 * 7))');
    await see(lines(page), /^42$/);
    await page.close();
  };
  await useShell();
  await withGateway(useShell);

  const page = await openWithToken(open, await tokenWithRole('exec-rights', 'view'));
  await visit(page, 'pods/exec-rights/box/terminal');
  await see(page.getByRole('main'), 'You have no access to terminals');
  await visit(page, 'pods/exec-rights/box');
  await link(page.getByRole('main'), 'Logs').waitFor();
  assert.equal(await link(page, 'Terminal').count(), 0);
}
