// The address of the current view: `#/SECTION/NAME...?FILTER=VALUE`.

import { redraw } from './redraw.js';

/** @typedef {Record<string, string | undefined>} Query */

export const route = { path: [''], query: new URLSearchParams() };

export function readRoute() {
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? ['', '', ''];
  route.path = path.split('/').map(decode);
  route.query = new URLSearchParams(query);
  redraw();
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * The parameters that have a value, with a leading `?` if there are any.
 * @param {Query} query
 */
export function queryString(query) {
  const text = String(
    new URLSearchParams(Object.entries(query).flatMap(([name, value]) => (value ? [[name, value]] : []))),
  );
  return text && `?${text}`;
}

/**
 * @param {string[]} path
 * @param {Query} [query]
 */
export function href(path, query = {}) {
  return `#/${path.map(encodeURIComponent).join('/')}${queryString(query)}`;
}

/** @param {string} name */
export function param(name) {
  return route.query.get(name) ?? '';
}

/**
 * Changes filters without adding to the browser's history, and returns to the first page unless another is given.
 * @param {Query} changes
 */
export function setParams(changes) {
  history.replaceState(null, '', href(route.path, { ...Object.fromEntries(route.query), page: '', ...changes }));
  readRoute();
}
