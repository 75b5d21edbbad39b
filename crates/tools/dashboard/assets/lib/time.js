// Waiting, and the delay between attempts.

const FIRST_RETRY_MS = 250;
const LAST_RETRY_MS = 2000;

/**
 * Resolves after a time, or as soon as the signal is aborted.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', done);
      resolve();
    };
    const timer = setTimeout(done, signal?.aborted ? 0 : ms);
    signal?.addEventListener('abort', done);
  });
}

/** @param {number} failures The number of attempts that have failed in a row. */
export function backoff(failures) {
  return Math.min(FIRST_RETRY_MS * 2 ** Math.max(failures - 1, 0), LAST_RETRY_MS);
}

/**
 * Milliseconds since the epoch, or 0 if there is no valid time.
 * @param {string | null | undefined} text
 */
export function parseTime(text) {
  return Date.parse(text ?? '') || 0;
}
