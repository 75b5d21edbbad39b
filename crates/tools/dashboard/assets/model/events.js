// Events, reduced to what the page shows.

import { fieldIs, live } from '../client/live.js';
import { memo } from '../lib/lists.js';
import { parseTime } from '../lib/time.js';
import { readMetadata } from './objects.js';

/** @import {Json} from '../client/http.js' */
/** @typedef {ReturnType<typeof readEvent>} Event */

export const EVENTS = { group: '', version: 'v1', plural: 'events', read: readEvent };

/** @param {Json} event */
function readEvent(event) {
  const { apiVersion = '', kind = '', namespace = '', name = '', uid = '' } = event.involvedObject ?? {};
  const metadata = readMetadata(event);
  return {
    ...metadata,
    isWarning: event.type === 'Warning',
    reason: String(event.reason ?? ''),
    message: String(event.message ?? ''),
    count: Number(event.series?.count ?? event.count ?? 1),
    time: parseTime(event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime) || metadata.created,
    /** Orders the events of one second. */
    revision: Number(event.metadata.resourceVersion),
    /** @type {{apiVersion: string, kind: string, namespace: string, name: string, uid: string}} */
    object: { apiVersion, kind, namespace, name, uid },
  };
}

export const newestFirst = memo((/** @type {Event[]} */ events) =>
  [...events].sort((a, b) => b.time - a.time || b.revision - a.revision),
);

/**
 * Warnings have a watch of their own, because most events are not warnings and most views need no others.
 * @param {string} namespace
 */
export function warnings(namespace) {
  return live(EVENTS, namespace, 'type=Warning');
}

/**
 * @param {string} kind
 * @param {{namespace: string, name: string}} object
 */
export function eventsOf(kind, { namespace, name }) {
  return live(EVENTS, namespace, `${fieldIs('involvedObject.kind', kind)},${fieldIs('involvedObject.name', name)}`);
}
