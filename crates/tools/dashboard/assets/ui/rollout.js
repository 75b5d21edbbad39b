// An application's progress bar: its ready pods, and its updated ones during a rollout.

import { h } from '../lib/dom.js';
import { number } from '../lib/format.js';
import { percent } from './parts.js';

/** @param {import('../model/applications.js').Application} application */
export function rolloutBar({ kind, schedule, desired, ready, updated, tone, pods }) {
  if (schedule) return h('code.muted', schedule);
  const isRolling = updated < desired && pods.length > 0;
  const text = `${number(ready)} of ${number(desired)} ${kind === 'Job' ? 'done' : 'ready'}`;
  const value = percent(isRolling ? Math.min(updated, ready) : ready, desired);
  const vars = { value: `${value}%`, behind: `${percent(ready, desired)}%` };
  return h(
    'div.meter',
    h('span', text),
    h('span.muted', isRolling && `${number(updated)} updated`),
    h('div.bar', { class: tone, vars, 'aria-hidden': true }),
  );
}
