// Chromium, and pages that record whatever the dashboard must never do.

import { createRequire } from 'node:module';

import { PATIENCE_MS } from './cluster.mjs';

const { chromium } = createRequire(`${process.env.KONTIKI_PLAYWRIGHT}/`)('playwright-core');

export function launchBrowser() {
  const args = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update'];
  return chromium.launch({ executablePath: process.env.KONTIKI_CHROMIUM, args, timeout: PATIENCE_MS });
}

/**
 * Opens a page with an empty profile. `faults` collects its uncaught errors, violations of the content security policy,
 * requests to other hosts than `host`, requests that the user has no right to, and alerts.
 */
export async function newPage(browser, host) {
  // The replicas' certificates are signed by the cluster's own authority.
  const context = await browser.newContext({
    viewport: { width: 1360, height: 860 },
    ignoreHTTPSErrors: true,
    colorScheme: 'light',
    // Without a GPU, animations take much of a processor.
    reducedMotion: 'reduce',
  });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const faults = [];
  const checkHost = (url) => new URL(url).host === host || faults.push(`request to ${url}`);
  page.on('request', (request) => checkHost(request.url()));
  page.on('websocket', (socket) => checkHost(socket.url()));
  page.on('response', (response) => response.status() === 403 && faults.push(`forbidden: ${response.url()}`));
  page.on('pageerror', (error) => faults.push(error.stack));
  page.on('dialog', (dialog) => {
    if (dialog.type() === 'beforeunload') return dialog.accept();
    faults.push(`dialog: ${dialog.message()}`);
    return dialog.dismiss();
  });
  await page.exposeFunction('reportViolation', (text) => faults.push(text));
  await page.addInitScript(() => {
    addEventListener('securitypolicyviolation', (event) =>
      window.reportViolation(`violation of ${event.violatedDirective}`),
    );
  });
  return { page, faults };
}

/** Opens a view by its address. */
export function visit(page, route) {
  return page.goto(`${page.url().split('#')[0]}#/${route}`);
}

/** Waits until an element of a locator contains all of these texts. */
export function see(locator, ...texts) {
  return texts
    .reduce((found, hasText) => found.filter({ hasText }), locator)
    .first()
    .waitFor();
}

export function rows(page) {
  return page.locator('tbody tr');
}

export function region(page, name) {
  return page.getByRole('region', { name, exact: true });
}

export function button(page, name) {
  return page.getByRole('button', { name, exact: true });
}

export function link(page, name) {
  return page.getByRole('link', { name, exact: true });
}

/** Presses a button of the page, and the button of the same name in its confirmation. */
export async function confirm(page, name, prepare = async () => {}) {
  const dialog = page.getByRole('dialog');
  await button(page.getByRole('main'), name).click();
  await dialog.waitFor();
  await prepare(dialog);
  await button(dialog, name).click();
  await dialog.waitFor({ state: 'detached' });
}
