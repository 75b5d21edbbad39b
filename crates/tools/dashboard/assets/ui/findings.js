// Shows findings: in full with their remedies and effects, or as a line in a list.

import { h } from '../lib/dom.js';
import { count, dateTime } from '../lib/format.js';
import { findings, findingsOf, gapsOf, groupByCause, manualHref, stateOf } from '../model/findings.js';
import { copyButton } from './controls.js';
import { logsHref, mayReadLogs, objectHref } from './links.js';
import { age, badge, card, note } from './parts.js';

/** @import {Finding, Findings, ObjectRef} from '../model/findings.js' */
/** @typedef {{namespace: string, name: string}} Named */

const MAX_EFFECTS = 10;
const MAX_GAPS = 20;

/** @param {ObjectRef} object */
function objectName({ resource, kind, namespace, name }) {
  const [plural, ...group] = resource.split('.');
  const href = resource && objectHref({ plural, group: group.join('.') }, { namespace, name });
  return [
    href ? h('a.strong', { href }, name) : h('span.strong', name || kind),
    name && h('span.aside', namespace ? `${kind} in ${namespace}` : kind),
  ];
}

/** @param {{finding: Finding, effects: Finding[]}} group */
export function findingEntry({ finding, effects }) {
  const { check, object, sinceUnixMs, cause, remedy, causedBy, logSource, silencedUntilUnixMs } = finding;
  const key = `${check} ${object.kind}/${object.namespace}/${object.name}`;
  const logs = logSource && mayReadLogs(object.namespace) && logsHref(object.namespace, `pods/${logSource[0]}`);
  return h(
    'article.entry.finding',
    { key },
    h(
      'div.row.spread',
      h('p', objectName(object)),
      h('div.row', h('span.muted', sinceUnixMs > 0 && ['for ', age(sinceUnixMs)]), badge(stateOf(finding))),
    ),
    h('p', cause),
    causedBy && h('p', 'Caused by ', objectName(causedBy)),
    h('p.muted', remedy.text),
    h(
      'div.row',
      remedy.command && copyButton(`the command for ${key}`, remedy.command),
      logs && h('a.button', { href: logs }, 'Open the log'),
      h('a.button', { href: manualHref(finding), target: '_blank' }, 'Read the manual'),
    ),
    silencedUntilUnixMs !== undefined && h('p.muted', `Notifications are silenced ${until(silencedUntilUnixMs)}.`),
    effects.length > 0 &&
      h(
        'ul.effects',
        { 'aria-label': 'Effects' },
        effects.slice(0, MAX_EFFECTS).map((it) => h('li', objectName(it.object), h('p.muted', it.cause))),
        effects.length > MAX_EFFECTS && h('li.muted', `and ${count(effects.length - MAX_EFFECTS, 'more effect')}`),
      ),
  );
}

/** @param {number} time May lie beyond the last date that JavaScript has. */
function until(time) {
  return Number.isNaN(new Date(time).getTime()) ? 'until further notice' : `until ${dateTime(time)}`;
}

/**
 * The findings of one object, for its page; nothing if it has none.
 * @param {string} kind
 * @param {Named} object
 */
export function findingsCard(kind, object) {
  const { report } = findings(object.namespace);
  const own = findingsOf(report, kind, object);
  if (!report || own.length === 0) return false;
  const groups = groupByCause(report.findings);
  const entry = (/** @type {Finding} */ finding) =>
    findingEntry(groups.find((it) => it.finding === finding) ?? { finding, effects: [] });
  return card('Findings', null, own.map(entry));
}

/**
 * The cause of an object's gravest finding, for its row in a list.
 * @param {Findings} all
 * @param {string} kind
 * @param {Named} object
 */
export function findingLine({ report }, kind, object) {
  const [finding] = findingsOf(report, kind, object);
  return finding && h('p.problem', { class: stateOf(finding).tone, title: finding.cause }, finding.cause);
}

/**
 * Says what could not be checked; nothing if all was, or before the first answer.
 * @param {Findings} all
 * @param {string[]} [checks] By default all.
 */
export function uncheckedNote(all, checks) {
  const gaps = all.report || all.error ? gapsOf(all, checks) : [];
  return (
    gaps.length > 0 &&
    note(
      'idle',
      h('strong', 'Not checked'),
      gaps.slice(0, MAX_GAPS).map((gap) => h('p', gap)),
      gaps.length > MAX_GAPS && h('p', `and ${gaps.length - MAX_GAPS} more`),
    )
  );
}
