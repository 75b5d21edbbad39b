// The small pieces that views are made of.

import { h } from '../lib/dom.js';
import { dateTime, duration } from '../lib/format.js';
import { icon } from './icons.js';

/** @import {Live} from '../client/live.js' */
/** @import {Child, Children} from '../lib/dom.js' */
/** @import {Tone} from '../model/objects.js' */
/** @import {IconName} from './icons.js' */

/** @param {{status: string, tone: Tone}} state */
export function badge({ status, tone }) {
  return h('span.badge', { class: tone }, status);
}

/**
 * @param {string} title
 * @param {Child} aside Shown at the end of the title's row.
 * @param {Children} body
 */
export function card(title, aside, ...body) {
  return h('section.card', { key: title, 'aria-label': title }, h('header', h('h2', title), aside), body);
}

/**
 * @param {Tone} tone
 * @param {Children} content
 */
export function note(tone, ...content) {
  return h('div.note', { class: tone }, icon(tone), h('div', content));
}

/**
 * A failure of something that the user has asked for.
 * @param {string | null | undefined} message
 */
export function failure(message) {
  return message && h('div.note.bad', { role: 'alert' }, icon('bad'), h('div', message));
}

/**
 * @param {IconName} name
 * @param {string} title
 * @param {Child} [text]
 */
export function empty(name, title, text) {
  return h('div.empty', icon(name), h('p.strong', title), text && h('p', text));
}

export function loading() {
  return h('div.loading', { role: 'status', 'aria-label': 'Loading' }, h('i'), h('i'), h('i'));
}

/** @param {string} noun */
export function forbidden(noun) {
  return empty(
    'lock',
    `You have no access to ${noun} here`,
    'Select another namespace, or ask an administrator for the right.',
  );
}

/**
 * What to show in place of a list that is not available; nothing if it is.
 * @param {Live<unknown>} list
 * @param {string} noun
 */
export function unavailable({ state, items, error }, noun) {
  if (state === 'forbidden') return forbidden(noun);
  if (state === 'failed') return failure(`Failed to list ${noun}: ${error}`);
  return state === 'loading' && items.length === 0 && loading();
}

/**
 * @param {number} time Milliseconds since the epoch, or 0.
 * @param {string} [suffix]
 */
export function age(time, suffix = '') {
  if (!time) return '';
  const text = duration((Date.now() - time) / 1000) + suffix;
  return h('time', { datetime: new Date(time).toISOString(), title: dateTime(time) }, text);
}

/**
 * @param {number} part
 * @param {number} whole
 */
export function percent(part, whole) {
  return whole > 0 ? Math.min(Math.round((100 * part) / whole), 100) : 0;
}

/**
 * A labelled bar. `reserved` is drawn as a paler bar behind it.
 * @param {string} label
 * @param {string} text
 * @param {{used: number, reserved?: number, total: number}} amounts
 */
export function meter(label, text, { used, reserved = 0, total }) {
  const value = percent(used, total);
  const aria = { role: 'meter', 'aria-label': label, 'aria-valuenow': value, 'aria-valuetext': text };
  const vars = { value: `${value}%`, behind: `${percent(reserved, total)}%` };
  return h(
    'div.meter',
    h('span', label),
    h('span.muted', text),
    h('div.bar', { ...aria, vars, class: value >= 90 ? 'warn' : '' }),
  );
}

/**
 * Pairs of names and values; those without a value are left out.
 * @param {[string, Child][]} pairs
 */
export function facts(pairs) {
  return h(
    'dl.facts',
    pairs.map(([name, value]) => value && h('div', h('dt', name), h('dd', value))),
  );
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {string} href
 */
export function linkButton(name, label, href) {
  return h('a.button', { href }, icon(name), label);
}

/**
 * What to show in place of an object that is not in its list.
 * @param {Live<unknown>} list
 * @param {string} noun
 */
export function missing(list, noun) {
  const none =
    list.state === 'loading' ? loading() : empty('search', `There is no such ${noun}`, 'It may have been deleted.');
  return h('div.card', unavailable(list, `${noun}s`) || none);
}
