// Works on YAML as the API server writes it: block style, with one field to a line. Only the server
// parses what the viewer types, and values never pass through JavaScript's numbers.

import { diffLines } from '../lib/line-diff.js';

/** @import {Difference} from '../client/endpoints.js' */

const CONTEXT_LINES = 2;
/** The indentation, with the dashes of list items; the key; and the rest of the line. */
export const FIELD = /^((?:\s*- )*\s*)("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'#][^\s]*?):(?: (.*))?$/s;
const PUBLIC_SECRET_FIELDS = new Set(['apiVersion', 'kind', 'metadata', 'type', 'immutable']);

/**
 * Each line with the keys that lead to it. `isKey` is false for the further lines of a long value.
 * @param {string} yaml
 */
export function outline(yaml) {
  /** @type {{key: string, indent: number, isScalar: boolean}[]} */
  const parents = [];
  return yaml
    .replace(/\n$/, '')
    .split('\n')
    .map((text) => {
      const last = parents.at(-1);
      const isContinued = last?.isScalar && (text.trim() === '' || text.search(/\S/) > last.indent);
      const field = isContinued ? null : FIELD.exec(text);
      if (!isContinued) {
        const indent = /^(?:\s*- )*\s*/.exec(text)?.[0].length ?? 0;
        while ((parents.at(-1)?.indent ?? -1) >= indent) parents.pop();
        if (field) parents.push({ key: field[2], indent, isScalar: Boolean(field[3]) });
        // A string in a list can have further lines too, which are indented more than its dash.
        else parents.push({ key: '', indent: indent - 2, isScalar: true });
      }
      return { text, path: parents.map(({ key }) => key).filter(Boolean), isKey: Boolean(field) };
    });
}

/**
 * @param {string} yaml
 * @param {string[]} fields Top-level fields, or those of the metadata as `metadata.NAME`.
 */
export function without(yaml, fields) {
  const isOmitted = (/** @type {string[]} */ [first, second]) =>
    fields.includes(first) || fields.includes(`${first}.${second}`);
  return outline(yaml)
    .filter(({ path }) => !isOmitted(path))
    .map(({ text }) => `${text}\n`)
    .join('');
}

/**
 * The line `resourceVersion: "…"` of an object's metadata, without its indentation.
 * @param {string} yaml
 */
export function versionLine(yaml) {
  return (
    outline(yaml)
      .find(({ path }) => path.join('.') === 'metadata.resourceVersion')
      ?.text.trim() ?? ''
  );
}

/**
 * The changed lines with some context, in groups that are named after their first changed field.
 * @param {string} oldYaml
 * @param {string} newYaml
 * @param {boolean} isSecret Whether values are hidden.
 * @returns {Difference[]}
 */
export function yamlDifferences(oldYaml, newYaml, isSecret) {
  const [before, after] = [outline(oldYaml), outline(newYaml)];
  const steps = diffLines(
    before.map(({ text }) => text),
    after.map(({ text }) => text),
  );
  /** @type {(Difference & {lines: string[]})[]} */
  const groups = [];
  let previous = -Infinity;
  steps.forEach(({ mark, index }, position) => {
    const nearby = steps.slice(Math.max(position - CONTEXT_LINES, 0), position + CONTEXT_LINES + 1);
    if (nearby.every((step) => step.mark === ' ')) return;
    if (position > previous + 1) groups.push({ path: '', old: null, new: null, lines: [] });
    previous = position;
    const line = (mark === '-' ? before : after)[index];
    const group = groups[groups.length - 1];
    if (mark !== ' ') group.path ||= line.path.join('.');
    group.lines.push(`${mark} ${isSecret ? hideValue(line) : line.text}`);
  });
  return groups;
}

/**
 * Annotations are hidden like values, because tools keep copies of a Secret in them.
 * @param {ReturnType<typeof outline>[number]} line
 */
function hideValue({ text, path, isKey }) {
  if (PUBLIC_SECRET_FIELDS.has(path[0]) && path[1] !== 'annotations') return text;
  if (!isKey) return text.replace(/\S.*/s, '(hidden)');
  return text.replace(FIELD, (line, indent, key, value) => (value ? `${indent}${key}: (hidden)` : line));
}
