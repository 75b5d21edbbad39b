// Keeps a connection to the cluster open for as long as the page uses its data, so that views need
// no set-up and clean-up.

/** @typedef {{isOffline: boolean, close(): void}} Source */

/** The maximum number of sources that stay open while the page does not use them. */
const MAX_IDLE = 16;

/**
 * Least recently used first.
 * @type {Map<string, {source: Source, lingerMs: number, usedAt: number, isUsed: boolean}>}
 */
const entries = new Map();

/**
 * Returns the source with this key, and opens it if necessary.
 * @template {Source} T
 * @param {string} key
 * @param {() => T} open
 * @param {number} [lingerMs] How long the source stays open after its last use.
 * @returns {T}
 */
export function use(key, open, lingerMs = 0) {
  const source = entries.get(key)?.source ?? open();
  entries.delete(key);
  entries.set(key, { source, lingerMs, usedAt: Date.now(), isUsed: true });
  return /** @type {T} */ (source);
}

/** Called after each redraw: closes the sources that the page no longer needs. */
export function sweep() {
  let idle = [...entries.values()].filter((entry) => !entry.isUsed).length;
  for (const [key, entry] of entries) {
    if (!entry.isUsed && (idle > MAX_IDLE || Date.now() - entry.usedAt >= entry.lingerMs)) {
      entry.source.close();
      entries.delete(key);
      idle -= 1;
    }
    entry.isUsed = false;
  }
}

export function closeAll() {
  for (const { source } of entries.values()) source.close();
  entries.clear();
}

/** Whether any source that was used since the last sweep has lost its connection. */
export function isOffline() {
  return [...entries.values()].some((entry) => entry.isUsed && entry.source.isOffline);
}
