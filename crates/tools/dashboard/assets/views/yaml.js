// An object's YAML, and its editor. Only a text that has been planned can be saved.

import { YAML_TYPE } from '../client/http.js';
import { objectPath } from '../client/objects.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { warnBeforeUnload } from '../client/session.js';
import { h } from '../lib/dom.js';
import { memo } from '../lib/lists.js';
import { Edit } from '../model/edit.js';
import { FIELD, outline, without } from '../model/yaml.js';
import { button, copyButton, valueOf } from '../ui/controls.js';
import { diffList } from '../ui/diff.js';
import { icon } from '../ui/icons.js';
import { historyButton, objectHref } from '../ui/links.js';
import { card, empty, failure, loading, note } from '../ui/parts.js';
import { disclosure } from './data.js';
import { locate, sectionOf, unread } from './locate.js';
import { planReport } from './plan.js';

/** @import {Kind} from '../model/kinds.js' */
/** @typedef {{namespace: string, name: string}} Named */

const REFRESH_MS = 3000;
/** Longer texts are shown without colours, which take several elements for each line. */
const MAX_COLOURED_LINES = 3000;

/**
 * The open edits, by the path of their object. They outlive a visit to another view, but are never
 * stored, because they may hold Secrets.
 * @type {Map<string, Edit>}
 */
const edits = new Map();

warnBeforeUnload(() => [...edits.values()].some((edit) => edit.isChanged));

/**
 * @param {Kind} kind
 * @param {Named} object
 */
function storedYaml(kind, object) {
  return poll(objectPath(kind, object), { everyMs: REFRESH_MS, accept: YAML_TYPE });
}

/**
 * @param {string} id The kind's.
 * @param {string[]} names
 * @returns {import('../ui/shell.js').Page}
 */
export function yamlPage(id, names) {
  const { kind, namespace, name, placeholder } = locate(id, names);
  if (!kind) return { title: name, section: 'objects', body: placeholder };

  const object = { namespace, name };
  const path = objectPath(kind, object);
  const page = {
    title: name,
    section: sectionOf(kind) ?? 'objects',
    subtitle: namespace ? `${kind.kind} in ${namespace}` : kind.kind,
    actions: [
      h('a.button', { href: objectHref(kind, object) }, icon('overview'), 'Details'),
      historyButton(kind, object),
    ],
  };
  const state = disclosure();
  if (id === 'secrets' && !state.isRequested) {
    const show = button([icon('eye'), 'Show values'], () => (state.isRequested = true));
    return {
      ...page,
      body: card(
        'YAML',
        show,
        empty('lock', 'The YAML of a Secret contains its values', 'They stay on the server until you ask for them.'),
      ),
    };
  }
  const edit = edits.get(path);
  if (edit)
    return {
      ...page,
      body: editor(edit, (yaml) => (yaml ? edits.set(path, new Edit(kind, object, yaml)) : edits.delete(path))),
    };

  const { value, error } = storedYaml(kind, object);
  if (!value) return { ...page, body: unread(kind, error) };
  const start = () => edits.set(path, new Edit(kind, object, value));
  const editButton =
    may('update', kind, namespace, { name }) && button([icon('edit'), 'Edit'], start, { isPrimary: true });
  return { ...page, body: yamlCard(kind, object, editButton) };
}

/**
 * @param {Kind} kind
 * @param {Named} object
 * @param {import('../lib/dom.js').Child} [action]
 */
export function yamlCard(kind, object, action) {
  const { value, error } = storedYaml(kind, object);
  if (!value) return card('YAML', null, failure(error?.message) || loading());
  const { text, listing } = colour(value);
  return card('YAML', h('div.row', copyButton('the YAML', text), action), listing);
}

const colour = memo((/** @type {string} */ yaml) => {
  const text = without(yaml, ['metadata.managedFields']);
  const lines = outline(text);
  const line = (/** @type {(typeof lines)[number]} */ { text, isKey }) => {
    const [, indent, key] = (isKey && FIELD.exec(text)) || [];
    return key ? [indent, h('span.key', key), `${text.slice(indent.length + key.length)}\n`] : `${text}\n`;
  };
  return { text, listing: h('pre.yaml', { tabindex: 0 }, lines.length > MAX_COLOURED_LINES ? text : lines.map(line)) };
});

/**
 * @param {Edit} edit
 * @param {(yaml?: string) => void} replaceEdit Starts again from a stored version, or closes the editor.
 */
function editor(edit, replaceEdit) {
  const isPlanned = !edit.isBusy && edit.outcome?.plan?.changes[0].action === 'update';
  const save = async () => {
    await edit.save();
    if (edit.isSaved) replaceEdit();
  };
  const textarea = h('textarea', {
    'aria-label': 'YAML',
    spellcheck: 'false',
    autocapitalize: 'off',
    autocomplete: 'off',
    wrap: 'off',
    readonly: edit.isBusy,
    value: edit.text,
    oninput: (/** @type {Event} */ event) => (edit.text = valueOf(event)),
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) edit.plan();
    },
  });
  return h(
    'div.columns.workbench',
    card(
      'Editor',
      null,
      textarea,
      h(
        'footer',
        button(edit.isChanged ? 'Discard' : 'Cancel', () => replaceEdit()),
        button('Plan', () => edit.plan(), { isPrimary: !isPlanned, isDisabled: edit.isBusy }),
      ),
    ),
    card(
      'Plan',
      null,
      h('div.outcome', { 'aria-live': 'polite' }, outcome(edit, replaceEdit)),
      h('footer', button('Save', save, { isPrimary: isPlanned, isDisabled: !isPlanned })),
    ),
  );
}

/**
 * @param {Edit} edit
 * @param {(yaml: string) => void} replaceEdit
 */
function outcome(edit, replaceEdit) {
  const { plan, conflict, error } = edit.outcome ?? {};
  if (edit.isBusy) return loading();
  if (plan) return planReport(plan);
  if (!conflict)
    return (
      failure(error) || empty('edit', 'Nothing planned yet', 'Edit the text and select Plan. Planning changes nothing.')
    );
  return [
    h(
      'div',
      { role: 'alert' },
      note('warn', 'The object has changed since you began to edit it, so nothing was saved. These are the changes:'),
    ),
    diffList(conflict.differences),
    h(
      'div.row',
      button('Start again', () => replaceEdit(conflict.yaml)),
      button('Plan my text anyway', () => edit.rebase(conflict.yaml)),
    ),
  ];
}
