// The versions of one object, with what changed in each, and the dialog that compares with an older one and restores it.

import { diff, undo, versions } from '../client/endpoints.js';
import { ApiError } from '../client/http.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { redraw } from '../lib/redraw.js';
import { parseTime } from '../lib/time.js';
import { button } from '../ui/controls.js';
import { closeDialog, openDialog } from '../ui/dialog.js';
import { diffList } from '../ui/diff.js';
import { icon } from '../ui/icons.js';
import { age, empty, failure, forbidden, loading, note } from '../ui/parts.js';

/** @import {Difference, Target, Version} from '../client/endpoints.js' */
/** @import {Kind} from '../model/kinds.js' */

const CHANGES = { initial: 'Oldest known version', created: 'Created', changed: 'Changed', deleted: 'Deleted' };

/**
 * @param {Kind} kind
 * @param {string} namespace
 * @param {string} name
 */
export function timeline(kind, namespace, name) {
  const rights = ['list', 'watch'].map((verb) => may(verb, kind, namespace));
  if (!rights.every(Boolean)) return h('div.card', rights.includes(false) ? forbidden('this history') : loading());

  const target = { kind: kind.id, namespace, name };
  const history = versions(target);
  const { value, error } = history;
  if (error?.code === 404) return h('div.card', empty('search', 'Nothing is known about this object', error.message));
  if (!value) return error && !error.isTransient ? failure(error.message) : h('div.card', loading());

  const [current, ...older] = [...value.versions].reverse();
  const isDeleted = current.change === 'deleted';
  const mayRestore = Boolean(may(isDeleted ? 'create' : 'update', kind, namespace, isDeleted ? {} : { name }));
  const open = (/** @type {Version} */ version) => () =>
    compare(target, version.revision, current, mayRestore && (() => history.refresh()));
  const previous = older.find(({ change }) => change !== 'deleted');
  return h(
    'section.card',
    { key: `${namespace}/${name}`, 'aria-label': 'Versions' },
    h(
      'header',
      h('h2', name, h('span.aside', namespace ? `${kind.kind} in ${namespace}` : kind.kind)),
      mayRestore && previous && button([icon('undo'), isDeleted ? 'Restore' : 'Undo last change'], open(previous)),
    ),
    h(
      'ol.timeline',
      entry(current, !isDeleted && h('span.tag', 'current')),
      older.map((version) =>
        entry(
          version,
          version.change !== 'deleted' && button(mayRestore ? 'Compare and restore' : 'Compare', open(version)),
        ),
      ),
    ),
    value.omitted > 0 && h('p.pager.muted', `${count(value.omitted, 'older version')}; kontiki history lists all.`),
  );
}

/**
 * @param {Version} version
 * @param {import('../lib/dom.js').Child} action
 */
function entry({ revision, change, by, time, differences }, action) {
  const origin = [by !== '-' && ` · ${by}`, parseTime(time) > 0 && [' · ', age(parseTime(time), ' ago')]];
  return h(
    'li',
    { key: revision, class: change },
    h(
      'div.row.spread',
      h('p', h('span.strong', CHANGES[change]), h('span.aside', `Revision ${revision}`, origin)),
      action,
    ),
    diffList(differences),
  );
}

/**
 * @param {Target} target
 * @param {number} revision
 * @param {Version} current
 * @param {(() => void) | false} onRestored False if the viewer may only compare.
 */
async function compare(target, revision, current, onRestored) {
  const isDeleted = current.change === 'deleted';
  /** @type {Difference[] | undefined} */
  let differences;
  /** @type {string[]} */
  let notes = [];
  let [error, isBusy] = ['', false];
  /** @param {() => Promise<void>} work */
  const attempt = async (work) => {
    [error, isBusy] = ['', true];
    await work().catch((thrown) => (error = ApiError.from(thrown).message));
    isBusy = false;
    redraw();
  };
  const restore = async () => {
    notes = (await undo(target, revision, current.revision).finally(onRestored || undefined)).notes ?? [];
    if (notes.length === 0) closeDialog();
  };
  const summary = () => {
    if (notes.length > 0) return [h('p', 'Restored, but not all is as it was:'), notes.map((it) => note('idle', it))];
    if (isDeleted) return note('idle', 'The object is created again, with a new UID and without owners or finalizers.');
    if (differences?.length === 0) return note('ok', 'This version is the same as the current one.');
    return [h('p.muted', 'Going back to this version makes these changes:'), diffList(differences ?? [])];
  };
  openDialog(() => ({
    title: `Revision ${revision} of ${target.name}`,
    body: [differences ? summary() : !error && loading(), failure(error)],
    action:
      onRestored &&
      notes.length === 0 &&
      button('Restore this version', () => attempt(restore), {
        isPrimary: true,
        isDisabled: isBusy || !(isDeleted || differences?.length),
      }),
  }));
  await attempt(async () => {
    const forward = isDeleted ? [] : (await diff(target, revision)).differences;
    differences = forward.map((field) => ({ path: field.path, old: field.new, new: field.old }));
  });
}
