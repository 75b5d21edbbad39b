// Loads code when it is first needed, so that the first view does not wait for all the others.

import { redraw } from './redraw.js';

/** @type {(() => unknown)[]} */
const getters = [];

/**
 * Returns a getter that starts `load` at its first call. The page is redrawn when it has ended.
 * @template T
 * @param {() => Promise<T>} load
 * @returns {() => {value?: T, hasFailed?: boolean}}
 */
export function lazy(load) {
  /** @type {{value?: T, hasFailed?: boolean} | undefined} */
  let state;
  const get = () => {
    if (!state) {
      state = {};
      // A browser remembers a failed import until the page is reloaded, so there is no retry.
      load()
        .then(
          (value) => (state = { value }),
          () => (state = { hasFailed: true }),
        )
        .then(redraw);
    }
    return state;
  };
  getters.push(get);
  return get;
}

export function loadAll() {
  for (const get of getters) get();
}
