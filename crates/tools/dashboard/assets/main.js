// Starts the page: logs in, and draws the view that the address names.

import { clusterName, session, startSession } from './client/session.js';
import { render } from './lib/dom.js';
import { loadAll } from './lib/lazy.js';
import { sweep } from './lib/pool.js';
import { startDrawing } from './lib/redraw.js';
import { readRoute, route } from './lib/router.js';
import { maySeeAll } from './model/scope.js';
import { SECTIONS } from './sections.js';
import { closeDialog } from './ui/dialog.js';
import { loginPage } from './ui/login.js';
import { empty, loading } from './ui/parts.js';
import { focusTitle, shell } from './ui/shell.js';
import { onShortcut } from './ui/shortcuts.js';
import { applyTheme } from './ui/theme.js';

/**
 * When the remaining views are loaded: after the first has its data, and before an upgrade or a failed
 * replica is likely to change what the server has.
 */
const PRELOAD_AFTER_MS = 5000;

/**
 * The path that was drawn last.
 * @type {string | undefined}
 */
let drawnPath;

/** @returns {import('./ui/shell.js').Page} */
function currentPage() {
  const [first, ...names] = route.path;
  const section = SECTIONS.find(({ path }) => path === first);
  if (!section) return { title: 'Not found', body: empty('search', 'There is no view at this address') };
  // Wait until this right is known, because the default namespace depends on it.
  if (maySeeAll() === undefined) return { title: section.title, body: loading() };
  return section.page(...names);
}

function draw() {
  const page = session.user && currentPage();
  render(document.body, page ? shell(page) : [loginPage()]);
  sweep();
  const title = page ? `${page.title} · ${clusterName()} · Kontiki` : 'Kontiki';
  if (document.title !== title) document.title = title;

  if (page?.isLoading) return;
  const path = route.path.join('/');
  if (drawnPath !== undefined && drawnPath !== path) {
    scrollTo(0, 0);
    focusTitle();
  }
  drawnPath = path;
}

addEventListener('hashchange', () => {
  if (location.hash.startsWith('#login=')) startSession();
  closeDialog();
  readRoute();
});
addEventListener('keydown', (event) => session.user && onShortcut(event));
applyTheme();
startSession();
readRoute();
startDrawing(draw);
setTimeout(loadAll, PRELOAD_AFTER_MS);
