// A modal dialog. The browser keeps the focus inside it, closes it on Escape, and then returns the focus to where it was.

import { ApiError } from '../client/http.js';
import { clusterName } from '../client/session.js';
import { h } from '../lib/dom.js';
import { redraw } from '../lib/redraw.js';
import { button, onSubmit } from './controls.js';
import { failure } from './parts.js';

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

/**
 * Asks before a change to the cluster. The dialog stays open with the error if the change fails.
 * @param {{title: string, verb: string, isDanger?: boolean, body(): Child, isReady?(): boolean, run(): Promise<unknown>}} change
 */
export function confirmChange({ title, verb, isDanger = false, body, isReady = () => true, run }) {
  let [error, isBusy] = ['', false];
  const submit = async () => {
    if (isBusy || !isReady()) return;
    [error, isBusy] = ['', true];
    await run().catch((thrown) => (error = ApiError.from(thrown).message));
    isBusy = false;
    if (!error && content === draw) closeDialog();
    redraw();
  };
  const draw = () => ({
    title,
    body: [
      h('p.sub.cluster-line', 'In the cluster ', h('span.strong', clusterName())),
      h('form.stack', { onsubmit: onSubmit(submit) }, body()),
      failure(error),
    ],
    action: button(verb, submit, { isPrimary: true, isDanger, isDisabled: isBusy || !isReady() }),
  });
  openDialog(draw);
}
