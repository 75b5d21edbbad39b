// Measures the time from opening the dashboard, in a new profile, until it can be used. `scripts/bench-dashboard` provides
// the cluster.

import { launchBrowser } from './support/browser.mjs';
import { apply, createNamespace, deployment, eventually, podSpec, startKontiki, status } from './support/cluster.mjs';

const PODS = Number(process.argv[2]);
/** The pods of each Deployment, and of each node on average. */
const GROUP = 100;
const RUNS = 5;
const FILL_MS = 20 * 60_000;

/** Runs in the page, and resolves to the milliseconds since the start of the navigation at which each step was drawn. */
function observe(total) {
  const drawn = (isDone) =>
    new Promise((resolve) => {
      const check = () => (isDone() ? setTimeout(() => resolve(performance.now())) : requestAnimationFrame(check));
      check();
    });
  const text = (selector) => document.querySelector(selector)?.textContent ?? '';
  window.measured = (async () => {
    const tile = 'a.tile[href="#/pods"]';
    const first = await drawn(() => /\d/.test(text(`${tile} .value`)));
    const complete = await drawn(() => text(`${tile} .value`) === total);
    const times = { 'overview drawn, with the first pods': first, 'all pods loaded and counted': complete };
    const steps = {
      'then: open the pods': ['#/pods', () => text('.pager').includes(total)],
      'then: filter the pods': ['#/pods?q=app-0-', () => text('.pager').includes('of 100Previous')],
      'then: open the applications': ['#/applications', () => text('tbody').includes('100 of 100 ready')],
      'then: open the nodes': ['#/nodes', () => document.querySelector('.squares a')],
    };
    for (const [name, [hash, isDone]] of Object.entries(steps)) {
      const start = performance.now();
      location.hash = hash;
      times[name] = (await drawn(isDone)) - start;
    }
    return times;
  })();
}

async function fill() {
  await createNamespace('bench');
  await apply(
    ...Array.from({ length: PODS / GROUP }, (_, index) => deployment('bench', `app-${index}`, GROUP, podSpec('true'))),
  );
  await eventually(async () => (await status()).podsRunning >= PODS, FILL_MS);
}

async function measure(browser, link) {
  const page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  await page.addInitScript(observe, PODS.toLocaleString('en'));
  await page.goto(link);
  const times = await page.evaluate(() => window.measured);
  await page.close();
  return times;
}

const nodes = startKontiki(
  'agent',
  '--hollow',
  String(PODS / GROUP),
  '--hollow-start-ms',
  '0',
  '--node-name',
  'hollow',
);
const dashboard = startKontiki('dashboard', '--no-browser');
let browser;
try {
  console.log(`starting ${PODS} pods on ${PODS / GROUP} hollow nodes`);
  await fill();
  browser = await launchBrowser();
  const runs = [];
  for (let run = 0; run < RUNS; run++) runs.push(await measure(browser, await dashboard.nextLine()));
  console.log(`median (and range) of ${RUNS} runs, in milliseconds:`);
  for (const name of Object.keys(runs[0])) {
    const sorted = runs.map((times) => Math.round(times[name])).sort((a, b) => a - b);
    console.log(`  ${name.padEnd(38)}${String(sorted[RUNS >> 1]).padStart(6)}  (${sorted[0]} to ${sorted.at(-1)})`);
  }
} finally {
  await browser?.close();
  await dashboard.stop();
  await nodes.stop();
}
