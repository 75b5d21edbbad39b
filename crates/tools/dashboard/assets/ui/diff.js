// The differences between two versions of an object, field by field.

import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';

const MAX_FIELDS = 200;

/** @param {import('../client/endpoints.js').Difference[]} differences */
export function diffList(differences) {
  if (differences.length === 0) return false;
  const fields = differences.slice(0, MAX_FIELDS);
  const omitted = differences.length - fields.length;
  return h(
    'div.diff',
    fields.map((field) =>
      h('div', h('div.path', field.path), field.lines?.map(line) ?? [side('del', field.old), side('ins', field.new)]),
    ),
    omitted > 0 && h('div.path', `and ${count(omitted, 'more field')}`),
  );
}

/** @param {string} text A line of a long value, after its mark and a space. */
function line(text) {
  const content = text.slice(2) || ' ';
  if (text.startsWith(' ')) return h('div.same', content);
  return h(text.startsWith('-') ? 'del' : 'ins', content);
}

/**
 * @param {'del' | 'ins'} tag
 * @param {unknown} value
 */
function side(tag, value) {
  if (value === null || value === undefined) return false;
  return h(tag, typeof value === 'string' && value !== '' ? value : JSON.stringify(value, null, 2));
}
