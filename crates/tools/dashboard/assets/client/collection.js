// A live copy of a collection: a list, followed by a watch that resumes where it was interrupted.

import { redraw, redrawSoon } from '../lib/redraw.js';
import { queryString } from '../lib/router.js';
import { backoff, sleep } from '../lib/time.js';
import { ApiError, request, stream } from './http.js';

/** @import {Json} from './http.js' */
/** @typedef {{uid: string, namespace: string, name: string}} Item */

/** The first page is small, so that something is drawn early. */
const FIRST_PAGE = 500;
const PAGE = 2500;
/** A silent watch is renewed after this time. */
const IDLE_MS = 90_000;
/**
 * A browser hides why a WebSocket was refused. After this many refusals, the collection is listed
 * again, which reveals the error or replaces an expired revision.
 */
const MAX_REFUSALS = 3;
/** How often the collection is listed for a user who may not watch it. */
const RELIST_MS = 10_000;

/** @template {Item} T */
export class Collection {
  isComplete = false;
  isOffline = false;
  /**
   * Why the server refuses the list.
   * @type {ApiError | undefined}
   */
  error;
  /** @type {Map<string, T>} */
  #byUid = new Map();
  /**
   * The cached results of `items`, by namespace. Every change clears them.
   * @type {Map<string, T[]>}
   */
  #snapshots = new Map();
  /** Where the watch resumes; empty if a list is needed. */
  #revision = '';
  #running = new AbortController();
  #options;

  /**
   * @param {{path: string, fieldSelector: string, mayWatch: boolean, read(object: Json): T}} options
   *   `read` extracts what the page shows, so that whole objects do not stay in memory.
   */
  constructor(options) {
    this.#options = options;
    this.#run();
  }

  /**
   * The items, sorted by namespace and name. The same array is returned until they change.
   * @param {string} namespace Empty for all.
   */
  items(namespace) {
    let items = this.#snapshots.get(namespace);
    if (!items) {
      items = [...this.#byUid.values()].filter((item) => !namespace || item.namespace === namespace);
      items.sort((a, b) => compare(a.namespace, b.namespace) || compare(a.name, b.name));
      this.#snapshots.set(namespace, items);
    }
    return items;
  }

  close() {
    this.#running.abort();
  }

  async #run() {
    const { signal } = this.#running;
    let failures = 0;
    while (!signal.aborted) {
      const isListed = Boolean(this.#revision) || (await this.#list());
      if (this.error || (isListed && !this.#options.mayWatch)) {
        this.#revision = '';
        this.#setOffline(false);
        await sleep(RELIST_MS, signal);
        continue;
      }
      failures = isListed && (await this.#watch()) ? 0 : failures + 1;
      if (failures > 0) this.#setOffline(true);
      if (failures >= MAX_REFUSALS) this.#revision = '';
      await sleep(backoff(failures), signal);
    }
  }

  /**
   * Lists the collection, and returns whether that succeeded. A later list replaces the items only
   * once it is complete, so no row disappears meanwhile.
   */
  async #list() {
    const { path, fieldSelector, read } = this.#options;
    /** @type {Map<string, T>} */
    const found = new Map();
    try {
      let next = '';
      do {
        const query = queryString({ fieldSelector, limit: String(next ? PAGE : FIRST_PAGE), continue: next });
        const { items, metadata } = await request(path + query, { signal: this.#running.signal });
        for (const object of items ?? []) found.set(object.metadata.uid, read(object));
        next = metadata.continue;
        if (next && this.isComplete) continue;
        this.#byUid = found;
        this.#snapshots.clear();
        this.isComplete = !next;
        this.error = undefined;
        if (!next) this.#revision = metadata.resourceVersion;
        redraw();
      } while (next);
      return true;
    } catch (thrown) {
      const error = ApiError.from(thrown);
      this.error = error.isTransient || error.code === 410 ? undefined : error;
      return false;
    }
  }

  #watch() {
    const { path, fieldSelector } = this.#options;
    const query = queryString({ fieldSelector, watch: '1', allowWatchBookmarks: '1', resourceVersion: this.#revision });
    return stream(path + query, {
      signal: this.#running.signal,
      idleMs: IDLE_MS,
      onOpen: () => this.#setOffline(false),
      onMessage: (text) => this.#apply(JSON.parse(text)),
    });
  }

  /** @param {{type: string, object: Json}} event */
  #apply({ type, object }) {
    if (type === 'ERROR') {
      // The server ends the watch after an error.
      if (object.code === 410) this.#revision = '';
      return;
    }
    this.#revision = object.metadata.resourceVersion;
    if (type === 'BOOKMARK') return;
    if (type === 'DELETED') this.#byUid.delete(object.metadata.uid);
    else this.#byUid.set(object.metadata.uid, this.#options.read(object));
    this.#snapshots.clear();
    redrawSoon();
  }

  /** @param {boolean} isOffline */
  #setOffline(isOffline) {
    this.isOffline = isOffline;
    redrawSoon();
  }
}

/**
 * @param {string} a
 * @param {string} b
 */
function compare(a, b) {
  return a < b ? -1 : Number(a > b);
}
