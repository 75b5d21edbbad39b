// Form controls. Filters keep their state in the address, so that a view can be bookmarked.

import { h } from '../lib/dom.js';
import { redraw } from '../lib/redraw.js';
import { param, setParams } from '../lib/router.js';
import { icon } from './icons.js';

/** @import {Child} from '../lib/dom.js' */
/**
 * A value and its label.
 * @typedef {[string, string]} Choice
 */

/** @param {Event} event */
export function valueOf(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}

/**
 * The text filter of a view, which is the parameter `q`.
 * @param {string} label
 * @param {boolean} autofocus
 */
export function searchBox(label, autofocus = false) {
  const oninput = (/** @type {Event} */ event) => setParams({ q: valueOf(event) });
  const props = {
    type: 'search',
    placeholder: label,
    'aria-label': label,
    spellcheck: 'false',
    value: param('q'),
    oninput,
    autofocus,
  };
  return h('label.search', icon('search'), h('input', props), h('kbd', { 'aria-hidden': true }, '/'));
}

/**
 * A value that is not among the choices is added to them.
 * @param {string} label
 * @param {string} value
 * @param {Choice[]} choices
 * @param {(value: string) => void} onChange
 */
export function select(label, value, choices, onChange) {
  const all = choices.some(([it]) => it === value) ? choices : [...choices, [value, value]];
  const onchange = (/** @type {Event} */ event) => onChange(valueOf(event));
  return h(
    'select',
    { 'aria-label': label, value, onchange },
    all.map(([value, text]) => h('option', { key: value, value }, text)),
  );
}

/**
 * Buttons that set a parameter.
 * @param {string} label
 * @param {string} name
 * @param {Choice[]} choices
 */
export function segments(label, name, choices) {
  const button = (/** @type {Choice} */ [value, text]) =>
    h('button', { 'aria-pressed': param(name) === value, onclick: () => setParams({ [name]: value }) }, text);
  return h('div.segments', { role: 'group', 'aria-label': label }, choices.map(button));
}

/**
 * A button that turns a parameter on and off.
 * @param {string} label
 * @param {string} name
 */
export function toggle(label, name) {
  const isOn = Boolean(param(name));
  return h('button.button', { 'aria-pressed': isOn, onclick: () => setParams({ [name]: isOn ? '' : '1' }) }, label);
}

/**
 * A button that keeps the focus while it is disabled, which the attribute `disabled` would not allow.
 * @param {Child} label
 * @param {() => void} action
 * @param {{isPrimary?: boolean, isDanger?: boolean, isDisabled?: boolean}} [options]
 */
export function button(label, action, { isPrimary = false, isDanger = false, isDisabled = false } = {}) {
  const onclick = isDisabled ? undefined : action;
  return h(
    'button.button',
    {
      type: 'button',
      class: `${isPrimary ? 'primary' : ''} ${isDanger ? 'danger' : ''}`.trim(),
      'aria-disabled': isDisabled,
      onclick,
    },
    label,
  );
}

/** How long a button says that it has copied its text. */
const COPIED_MS = 2000;
let copied = { label: '', time: 0, outcome: '' };

/**
 * @param {string} label Names what is copied, and identifies the button on its page.
 * @param {string} text
 */
export function copyButton(label, text) {
  const onclick = async () => {
    const outcome = await navigator.clipboard.writeText(text).then(
      () => 'Copied',
      () => 'Failed to copy',
    );
    copied = { label, time: Date.now(), outcome };
    redraw();
  };
  const isRecent = copied.label === label && Date.now() - copied.time < COPIED_MS;
  return h(
    'button.button',
    { type: 'button', 'aria-label': `Copy ${label}`, onclick },
    icon('copy'),
    isRecent ? copied.outcome : 'Copy',
  );
}

/**
 * A listener for a form's `submit`.
 * @param {(data: FormData) => void} action
 */
export function onSubmit(action) {
  return (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    action(new FormData(/** @type {HTMLFormElement} */ (event.target)));
  };
}
