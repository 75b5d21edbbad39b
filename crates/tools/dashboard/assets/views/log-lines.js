// The lines of logs, which scroll along with new output until the viewer scrolls up.

import { h } from '../lib/dom.js';
import { clock } from '../lib/format.js';
import { redraw } from '../lib/redraw.js';
import { parseTime } from '../lib/time.js';
import { button } from '../ui/controls.js';
import { icon } from '../ui/icons.js';
import { empty } from '../ui/parts.js';

/** @import {VNode} from '../lib/dom.js' */
/** @import {Entry} from '../model/log-feed.js' */

const SERIES_COLOURS = 6;
/** A log that is scrolled to within this distance of its end counts as being at the end. */
const SLACK_PX = 8;

/**
 * A line never changes, so its VNode is built once.
 * @type {WeakMap<Entry, VNode>}
 */
const described = new WeakMap();
/**
 * The scroll position of each log element. An entry is dropped with its element.
 * @type {WeakMap<Element, {top: number, isFollowing: boolean}>}
 */
const positions = new WeakMap();

/**
 * @param {string} key
 * @param {Entry[]} entries
 * @param {boolean} showsContainers
 * @param {string} none The text to show if there are no lines.
 */
export function logLines(key, entries, showsContainers, none) {
  const current = document.querySelector('.log');
  const isPaused = current !== null && positions.get(current)?.isFollowing === false;
  const props = {
    role: 'log',
    'aria-label': 'Log lines',
    'aria-live': 'off',
    tabindex: 0,
    after: follow,
    onscroll: redraw,
  };
  const resume = () => {
    if (!(current instanceof HTMLElement)) return;
    positions.delete(current);
    current.focus();
  };
  return h(
    'div.card.log-frame',
    { key },
    h(
      'div.log',
      { ...props, class: showsContainers ? 'with-containers' : '' },
      entries.length > 0 ? entries.map(line) : empty('logs', none),
    ),
    isPaused && button([icon('down'), 'Follow'], resume, { isPrimary: true }),
  );
}

/** @param {HTMLElement} log */
function follow(log) {
  const last = positions.get(log) ?? { top: 0, isFollowing: true };
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight <= SLACK_PX;
  const isFollowing = isAtEnd || (last.isFollowing && log.scrollTop >= last.top);
  // Without new lines there is nothing to do, and setting the position would interrupt the viewer's
  // scrolling.
  if (isFollowing && !isAtEnd) log.scrollTop = log.scrollHeight;
  log.classList.toggle('paused', !isFollowing);
  positions.set(log, { top: log.scrollTop, isFollowing });
  if (isFollowing !== last.isFollowing) redraw();
}

/** @param {Entry} entry */
function line(entry) {
  const { id, stamp, pod, container, series, text } = entry;
  let vnode = described.get(entry);
  if (!vnode) {
    vnode = h(
      'div.line',
      { key: id },
      h('time', { title: stamp }, stamp && clock(parseTime(stamp))),
      h(
        'span.origin',
        { class: `series-${series % SERIES_COLOURS}`, title: `${pod}/${container}` },
        h('bdi', pod, h('span', `/${container}`)),
      ),
      h('span.text', text),
    );
    described.set(entry, vnode);
  }
  return vnode;
}
