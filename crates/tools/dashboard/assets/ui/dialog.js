// A modal dialog. The browser keeps the focus inside it, closes it on Escape, and then returns the focus to where it was.

import { h } from '../lib/dom.js';
import { redraw } from '../lib/redraw.js';
import { button } from './controls.js';

/** @import {Child} from '../lib/dom.js' */
/** @typedef {() => {title: string, body: Child, action?: Child}} Content */

/** @type {Content | undefined} */
let content;

/** @param {Content} draw Called for every drawing while the dialog is open. */
export function openDialog(draw) {
  content = draw;
  redraw();
}

export function closeDialog() {
  content = undefined;
  document.querySelector('dialog')?.close();
  redraw();
}

export function dialog() {
  if (!content) return false;
  const { title, body, action } = content();
  const after = (/** @type {HTMLDialogElement} */ element) => element.open || element.showModal();
  return h(
    'dialog',
    { 'aria-labelledby': 'dialog-title', after, oncancel: closeDialog },
    h('h2', { id: 'dialog-title' }, title),
    h('div.stack', body),
    h('footer', button(action ? 'Cancel' : 'Close', closeDialog), action),
  );
}
