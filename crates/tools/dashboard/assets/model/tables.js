// Objects of any kind, with the columns that the server prints for kubectl. Tables are polled,
// because a browser cannot ask for them on a WebSocket.

import { request } from '../client/http.js';
import { pathOf } from '../client/live.js';
import { objectPath, TABLE_TYPE } from '../client/objects.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { queryString } from '../lib/router.js';
import { parseTime } from '../lib/time.js';
import { namespaces } from './scope.js';

/** @import {Json} from '../client/http.js' */
/** @import {Live} from '../client/live.js' */
/** @import {Kind} from './kinds.js' */
/** @typedef {ReturnType<typeof readRow>} Row */
/** @typedef {{name: string, type: string, format: string, priority: number}} TableColumn */
/**
 * `isPartial`: a limit has left objects out.
 * @typedef {Live<Row> & {columns: TableColumn[], isPartial: boolean}} ObjectTable
 */

const PAGE_ROWS = 2500;
export const MAX_ROWS = 10_000;
/** Secrets take a request for each namespace. */
export const MAX_SECRET_NAMESPACES = 200;
const REFRESH_MS = 3000;
const NOTHING = { items: [], columns: [], isPartial: false };
/** @type {Record<string, number>} */
const UNIT_SECONDS = { s: 1, m: 60, h: 3600, d: 86_400, y: 365 * 86_400 };

/**
 * Even the metadata of a Secret can hold its values, in the annotation of `kubectl apply`. So the
 * rows of Secrets are requested without metadata, and do not name their namespace.
 * @param {Kind} kind
 */
function includeObject(kind) {
  return kind.id === 'secrets' ? 'None' : 'Metadata';
}

/**
 * @param {Kind} kind
 * @param {string} namespace Empty for all namespaces.
 * @param {{everyMs?: number, isOptional?: boolean}} [options]
 * @returns {ObjectTable}
 */
export function objectTable(kind, namespace, { everyMs = REFRESH_MS, isOptional = false } = {}) {
  const isAllowed = may('list', kind, namespace);
  if (!isAllowed) return { ...NOTHING, state: isAllowed === false ? 'forbidden' : 'loading' };

  let scopes = [namespace];
  if (kind.id === 'secrets' && !namespace) {
    const { state, items, error } = namespaces();
    if (state !== 'ready') return { ...NOTHING, state, error };
    scopes = items.map(({ name }) => name);
  }
  const load = (/** @type {AbortSignal} */ signal) => list(kind, scopes, signal);
  const { value, error } = poll(`${pathOf(kind, '')} in ${scopes}`, {
    everyMs: everyMs + 100 * scopes.length,
    isOptional,
    load,
  });
  if (value) return { ...value, state: 'ready' };
  return error ? { ...NOTHING, state: 'failed', error: error.message } : { ...NOTHING, state: 'loading' };
}

/**
 * @param {Kind} kind
 * @param {string[]} scopes The namespaces to list.
 * @param {AbortSignal} signal
 */
async function list(kind, scopes, signal) {
  /** @type {Row[]} */
  const items = [];
  /** @type {TableColumn[]} */
  let columns = [];
  for (const namespace of scopes.slice(0, MAX_SECRET_NAMESPACES)) {
    let next = '';
    do {
      if (items.length >= MAX_ROWS) return { items, columns, isPartial: true };
      const query = queryString({ includeObject: includeObject(kind), limit: String(PAGE_ROWS), continue: next });
      const table = await request(pathOf(kind, namespace) + query, { accept: TABLE_TYPE, signal });
      columns = table.columnDefinitions ?? columns;
      for (const row of table.rows ?? []) items.push(readRow(row, namespace));
      next = table.metadata.continue;
    } while (next);
  }
  return { items, columns, isPartial: scopes.length > MAX_SECRET_NAMESPACES };
}

/**
 * The table that has one object as its only row.
 * @param {Kind} kind
 * @param {{namespace: string, name: string}} object
 */
export function objectRow(kind, object) {
  const url = objectPath(kind, object) + queryString({ includeObject: includeObject(kind) });
  const { value, error } = poll(url, { everyMs: REFRESH_MS, accept: TABLE_TYPE });
  /** @type {TableColumn[]} */
  const columns = value?.columnDefinitions ?? [];
  return { row: value ? readRow(value.rows[0], object.namespace) : undefined, columns, error };
}

/**
 * @param {Json} row
 * @param {string} listedNamespace
 */
function readRow({ cells, object }, listedNamespace) {
  const { name = cells[0], namespace = listedNamespace, uid, labels, creationTimestamp } = object?.metadata ?? {};
  return {
    uid: String(uid ?? `${namespace}/${name}`),
    namespace: String(namespace),
    name: String(name),
    /** 0 for a Secret. */
    created: parseTime(creationTimestamp),
    /** @type {Record<string, string>} */
    labels: labels ?? {},
    /** @type {string[]} */
    cells: cells.map(cellText),
  };
}

/** @param {unknown} cell */
function cellText(cell) {
  const text = typeof cell === 'object' && cell !== null ? JSON.stringify(cell) : String(cell ?? '');
  return text === '<none>' || text === '<unset>' ? '' : text;
}

/**
 * The seconds of an age as the server prints it, such as `5m3s`.
 * @param {string} text
 */
export function parseAge(text) {
  return [...text.matchAll(/(\d+)([smhdy])/g)].reduce(
    (total, [, digits, unit]) => total + Number(digits) * UNIT_SECONDS[unit],
    0,
  );
}
