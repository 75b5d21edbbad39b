// Keyboard shortcuts, and the dialog that lists them.

import { h } from '../lib/dom.js';
import { href } from '../lib/router.js';
import { visibleSections } from '../sections.js';
import { openDialog } from './dialog.js';

let lastKey = '';

/** @param {KeyboardEvent} event */
export function onShortcut(event) {
  const isTyping = event.target instanceof Element && event.target.closest('input, textarea, select, dialog');
  if (event.key === 'k' && (event.ctrlKey || event.metaKey) && !isTyping) {
    event.preventDefault();
    location.hash = href(['search']);
  }
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const section = lastKey === 'g' && visibleSections().find(({ shortcut }) => shortcut === event.key);
  lastKey = event.key;
  if (section) location.hash = href([section.path]);
  else if (event.key === '/') /** @type {HTMLElement | null} */ (document.querySelector('[type=search]'))?.focus();
  else if (event.key === '?') showShortcuts();
  else return;
  event.preventDefault();
}

export function showShortcuts() {
  /** @type {(label: string, ...keys: string[]) => import('../lib/dom.js').Child} */
  const row = (label, ...keys) =>
    h(
      'div',
      h('dt', label),
      h(
        'dd',
        keys.map((key) => h('kbd', key)),
      ),
    );
  openDialog(() => ({
    title: 'Keyboard shortcuts',
    body: h(
      'dl.shortcuts',
      visibleSections().map(({ title, shortcut }) => row(title, 'g', shortcut)),
      row('Search all kinds', 'Ctrl', 'K'),
      row('Filter the list', '/'),
      row('Plan a manifest', 'Ctrl', 'Enter'),
      row('Show this list', '?'),
    ),
  }));
}
