// Polls endpoints that cannot be watched, for as long as the page shows their responses.

import { use } from '../lib/pool.js';
import { redraw } from '../lib/redraw.js';
import { backoff, sleep } from '../lib/time.js';
import { ApiError, request } from './http.js';

/** The pause after a request is at least this many times its duration, so that expensive answers are requested less often. */
const PAUSE_FACTOR = 3;
const MAX_PAUSE_MS = 60_000;

/**
 * `isOptional`: a failure of this request does not mark the page as offline.
 * `load` replaces the single request, for a value that takes several.
 * @typedef {{everyMs: number, lingerMs?: number, body?: unknown, accept?: string, isOptional?: boolean, load?: Load}} Options
 * @typedef {(signal: AbortSignal) => Promise<any>} Load
 */

/** @template T */
export class Poll {
  /**
   * The last answer, which is kept while the cluster is unreachable.
   * @type {T | undefined}
   */
  value;
  /** @type {ApiError | undefined} */
  error;
  isOffline = false;
  /** When the last answer arrived, in milliseconds since the epoch. */
  receivedAt = 0;
  isLoading = false;
  #running = new AbortController();
  #url;
  #options;

  /**
   * @param {string} url
   * @param {Options} options
   */
  constructor(url, options) {
    this.#url = url;
    this.#options = options;
    this.refresh();
  }

  refresh() {
    this.close();
    this.#running = new AbortController();
    this.#run(this.#running.signal);
  }

  close() {
    this.#running.abort();
  }

  /** @param {AbortSignal} signal */
  async #run(signal) {
    const { everyMs, body, accept, isOptional, load } = this.#options;
    let failures = 0;
    while (!signal.aborted) {
      const start = performance.now();
      this.isLoading = true;
      try {
        this.value = await (load ? load(signal) : request(this.#url, { body, accept, signal }));
        this.error = undefined;
        this.receivedAt = Date.now();
      } catch (error) {
        if (signal.aborted) return;
        this.error = ApiError.from(error);
        if (!this.error.isTransient) this.value = undefined;
      }
      this.isLoading = false;
      this.isOffline = !isOptional && Boolean(this.error?.isTransient);
      failures = this.isOffline ? failures + 1 : 0;
      redraw();
      const pause = Math.max(everyMs, Math.min(PAUSE_FACTOR * (performance.now() - start), MAX_PAUSE_MS));
      await sleep(failures ? backoff(failures) : pause, signal);
      // Hidden tabs get no animation frames, so they do not poll.
      await new Promise(requestAnimationFrame);
    }
  }
}

/**
 * @param {string} url
 * @param {Options} options
 * @returns {Poll<any>}
 */
export function poll(url, options) {
  return use(
    `poll ${url} ${options.accept} ${JSON.stringify(options.body)}`,
    () => new Poll(url, options),
    options.lingerMs,
  );
}
