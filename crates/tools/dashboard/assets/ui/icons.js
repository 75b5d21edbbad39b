// Line icons on a grid of 16 by 16.

import { h } from '../lib/dom.js';

const CIRCLE = 'M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z';

const PATHS = {
  overview: 'M1.5 8.5h3l2-5.5 3 10 2-4.5h3',
  applications: 'M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3',
  pods: 'M8 1.75l5.5 3v6.5l-5.5 3-5.5-3v-6.5zM2.5 4.75l5.5 3 5.5-3M8 7.75v6.5',
  nodes: 'M2 2.5h12v4.5h-12zM2 9h12v4.5h-12zM4.5 4.75h.1M4.5 11.25h.1',
  logs: 'M2.5 3.5h11M2.5 6.5h7M2.5 9.5h10M2.5 12.5h5',
  events: 'M9 1.75l-6 7.5h4.5l-.5 5 6-7.5h-4.5z',
  history: 'M2.3 6.2a6 6 0 1 1-.1 3.3M2 2.75v3.5h3.5M8 5v3.25l2 1.25',
  apply: 'M9 1.75h-5.5v12.5h9v-9zM8 6.5v4.5M5.75 8.75h4.5',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM10.3 10.3l3.2 3.2',
  ok: `${CIRCLE}M5.25 8.25l2 2 3.5-4.25`,
  warn: 'M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1',
  bad: `${CIRCLE}M8 4.75v3.75M8 11v.1`,
  idle: `${CIRCLE}M8 7.5v3.75M8 5v.1`,
  busy: `${CIRCLE}M8 4.75v3.5l2.25 1.25`,
  lock: 'M3.5 7h9v7h-9zM5.5 7v-2.25a2.5 2.5 0 0 1 5 0v2.25',
  leader: 'M3.5 14.25v-12h9l-2 3 2 3h-9',
  shield: 'M8 1.75l5.25 2v4c0 3-2 5.25-5.25 6.5-3.25-1.25-5.25-3.5-5.25-6.5v-4z',
  backup: 'M1.75 2.75h12.5v3h-12.5zM3 5.75v7.5h10v-7.5M6.5 8.5h3',
  undo: 'M5.5 3l-3 3 3 3M2.5 6h7.25a3.5 3.5 0 0 1 0 7h-3.25',
  down: 'M8 3v10M4 9l4 4 4-4',
  light:
    'M8 5.25a2.75 2.75 0 1 0 0 5.5 2.75 2.75 0 0 0 0-5.5zM8 1.5v1M8 13.5v1M1.5 8h1M13.5 8h1M3.4 3.4l.7.7M11.9 11.9l.7.7M3.4 12.6l.7-.7M11.9 4.1l.7-.7',
  dark: 'M13.5 9.5a5.75 5.75 0 1 1-7-7 5 5 0 0 0 7 7z',
  keyboard: 'M1.5 4h13v8h-13zM4.25 6.75h.1M6.75 6.75h.1M9.25 6.75h.1M11.75 6.75h.1M5.5 9.5h5',
  exit: 'M6 2.5h-3.5v11h3.5M10.5 5l3 3-3 3M13.5 8h-7.5',
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return h('svg.icon', { viewBox: '0 0 16 16', 'aria-hidden': true }, h('path', { d: PATHS[name] }));
}
