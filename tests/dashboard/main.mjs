// Runs the dashboard's browser tests, one at a time, each in a new profile. `scripts/test-dashboard` provides the cluster.
//
// A test is an exported function. It gets `open`, which returns a page that is logged in as the administrator, or at the
// address that it is given. Every test also fails if one of its pages has a fault (see `newPage`).

import assert from 'node:assert/strict';
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import * as access from './access.mjs';
import * as changes from './changes.mjs';
import * as explanations from './explanations.mjs';
import * as failover from './failover.mjs';
import * as graphs from './graphs.mjs';
import * as keyboard from './keyboard.mjs';
import * as markup from './markup.mjs';
import * as objects from './objects.mjs';
import * as onCall from './on-call.mjs';
import * as phone from './phone.mjs';
import * as projects from './projects.mjs';
import { launchBrowser, newPage } from './support/browser.mjs';
import { startKontiki } from './support/cluster.mjs';
import * as terminal from './terminal.mjs';
import * as views from './views.mjs';
import * as volumeBackups from './volume-backups.mjs';

// The last one leaves the cluster with a replica less.
const features = [views, projects, objects, explanations, changes, access, terminal, graphs, volumeBackups, onCall];
const tests = [...features, markup, keyboard, phone, failover]
  .flatMap(Object.entries)
  .filter(([name]) => name.match(process.argv[2] ?? ''));
assert.notEqual(tests.length, 0, `no test matches ${process.argv[2]}`);

async function runTest(browser, name, test) {
  const [opened, commands] = [[], []];
  const startDashboard = (...flags) => {
    commands.push(startKontiki('dashboard', '--no-browser', ...flags));
    return commands.at(-1).nextLine();
  };
  const open = async (address) => {
    const url = address ?? (await startDashboard());
    const { page, faults } = await newPage(browser, new URL(url).host);
    opened.push({ page, faults });
    await page.goto(url);
    await page.getByRole('main').waitFor();
    return page;
  };
  const start = Date.now();
  try {
    await test({ open, startDashboard });
    assert.deepEqual(
      opened.flatMap(({ faults }) => faults),
      [],
    );
    console.log(`ok      ${name} (${((Date.now() - start) / 1000).toFixed(1)} s)`);
  } catch (error) {
    process.exitCode = 1;
    console.log(`FAILED  ${name}\n`, error, ...opened.flatMap(({ faults }) => faults));
    for (const { page } of opened) {
      const path = join(mkdtempSync(join(tmpdir(), 'kontiki-dashboard-')), `${name}.png`);
      await page.screenshot({ path }).then(() => console.log(`screenshot: ${path}`), console.log);
    }
  } finally {
    for (const { page } of opened) await page.context().close();
    for (const command of commands) await command.stop();
  }
}

const browser = await launchBrowser();
try {
  for (const [name, test] of tests) {
    // A signal to this process only closes the browser.
    assert.ok(browser.isConnected(), 'the browser has ended');
    await runTest(browser, name, test);
  }
} finally {
  await browser.close();
}
