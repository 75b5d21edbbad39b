// One object of any kind: the server's columns, its metadata, conditions and events. Some kinds add
// details of their own, and the others show their YAML.

import { objectPath } from '../client/objects.js';
import { poll } from '../client/poll.js';
import { h } from '../lib/dom.js';
import { href } from '../lib/router.js';
import { parseTime } from '../lib/time.js';
import { eventsOf } from '../model/events.js';
import { isGatewayRoute } from '../model/network.js';
import { objectRow } from '../model/tables.js';
import { findingsCard } from '../ui/findings.js';
import { historyButton, objectLink, resourceLink, yamlButton } from '../ui/links.js';
import { eventCard } from '../ui/lists.js';
import { age, card, facts, note } from '../ui/parts.js';
import { table } from '../ui/table.js';
import { deleteButton, scaleButton } from './actions.js';
import { configMapDetails, secretCard } from './data.js';
import { diagnosisCard } from './explanation.js';
import { locate, sectionOf, unread } from './locate.js';
import { cellContent, columnTitle, isCommon, rowAge } from './objects.js';
import { isUsedByPods, userLinks } from './references.js';
import { routeDetails } from './routes.js';
import { serviceDetails } from './services.js';
import { standbyCopy } from './standby-copy.js';
import { volumeBackups } from './volume-backups.js';
import { yamlCard } from './yaml.js';

/** @import {Json} from '../client/http.js' */
/** @import {Child} from '../lib/dom.js' */
/** @import {Kind} from '../model/kinds.js' */
/**
 * What a kind adds to the page. Its `facts` replace the server's columns.
 * @typedef {(object: Json, kind: Kind) => {badge?: Child, actions?: Child, facts?: [string, Child][], cards?: Child}} Details
 */

const REFRESH_MS = 3000;
const DIAGNOSED_KINDS = new Set(['cronjobs.batch', 'horizontalpodautoscalers.autoscaling']);

/** @type {Record<string, Details>} */
const DETAILS = {
  services: serviceDetails,
  'ingresses.networking.k8s.io': routeDetails,
  configmaps: configMapDetails,
  persistentvolumeclaims: claimDetails,
};

/**
 * @param {string} id The kind's.
 * @param {string[]} names
 * @returns {import('../ui/shell.js').Page}
 */
export function objectPage(id, names) {
  const { kind, namespace, name, placeholder } = locate(id, names);
  if (!kind) return { title: name, body: placeholder };

  const [target, section, isSecret] = [{ namespace, name }, sectionOf(kind), id === 'secrets'];
  const page = { title: name, section, subtitle: namespace ? `${kind.kind} in ${namespace}` : kind.kind };
  const { row, columns, error } = objectRow(kind, target);
  const whole = isSecret
    ? { value: { metadata: {} }, error: undefined }
    : poll(objectPath(kind, target), { everyMs: REFRESH_MS });
  /** @type {Json | undefined} */
  const object = whole.value;
  if (!row || !object) return { ...page, body: unread(kind, error ?? whole.error) };

  const { metadata } = object;
  const details = isSecret
    ? { cards: secretCard(kind, target) }
    : (isGatewayRoute(kind) ? routeDetails : DETAILS[id])?.(object, kind);
  /** @type {[string, Child][]} */
  const printed = columns.map((column, index) => [
    columnTitle(column),
    !isCommon(column) && cellContent(column, row.cells[index]),
  ]);
  /** @type {Child[] | undefined} */
  const owners = metadata.ownerReferences?.map((/** @type {any} */ owner) =>
    h('p', objectLink({ ...owner, namespace }), h('span.aside', owner.kind)),
  );
  const labels = Object.entries(row.labels).map(([key, value]) => h('span.tag', `${key}=${value}`));
  return {
    ...page,
    badge: details?.badge,
    actions: [
      details?.actions,
      kind.hasScale && scaleButton(kind, target),
      yamlButton(kind, target),
      historyButton(kind, target),
      deleteButton(kind, { ...target, uid: metadata.uid }, href(section ? [section] : ['objects', id])),
    ],
    body: [
      metadata.deletionTimestamp &&
        note(
          'warn',
          'It is being deleted',
          metadata.finalizers && `, and waits for the finalizers ${metadata.finalizers.join(', ')}`,
          '.',
        ),
      h(
        'div.card.padded',
        facts([
          ...(details?.facts ?? printed),
          ['Used by', isUsedByPods(kind) && userLinks(kind.plural, namespace)(target)],
          ['Owner', owners],
          ['Created', rowAge(row, columns, ' ago')],
          ['Labels', labels.length > 0 && h('div.tags', labels)],
        ]),
      ),
      findingsCard(kind.kind, target),
      DIAGNOSED_KINDS.has(id) && diagnosisCard({ kind: id, ...target }),
      conditionCard(object.status?.conditions),
      details ? details.cards : yamlCard(kind, target),
      eventCard(eventsOf(kind.kind, target)),
    ],
  };
}

/** @type {Details} */
function claimDetails({ metadata, spec, status = {} }) {
  /** @type {(group: string, plural: string, name: string | undefined) => Child} */
  const link = (group, plural, name) => name && resourceLink({ group, plural }, { namespace: '', name });
  return {
    badge: cellContent({ name: 'Status' }, metadata.deletionTimestamp ? 'Terminating' : status.phase),
    facts: [
      ['Capacity', status.capacity?.storage ?? `${spec.resources.requests.storage} requested`],
      ['Access modes', spec.accessModes?.join(', ')],
      ['Storage class', link('storage.k8s.io', 'storageclasses', spec.storageClassName)],
      ['Volume', link('', 'persistentvolumes', spec.volumeName)],
    ],
    cards: [standbyCopy(spec.volumeName), volumeBackups(metadata.namespace, metadata.name)],
  };
}

/** @param {unknown} conditions A custom resource may hold anything here. */
function conditionCard(conditions) {
  /** @type {Json[]} */
  const valid = Array.isArray(conditions) ? conditions.filter((it) => typeof it?.type === 'string') : [];
  /** @type {import('../ui/table.js').Column<Json>[]} */
  const columns = [
    { title: 'Type', width: '22%', cell: ({ type }) => h('span.strong', type) },
    { title: 'Status', width: '6rem', cell: ({ status }) => String(status ?? '') },
    { title: 'Reason', class: 'prose', cell: ({ reason, message }) => [reason, message].filter(Boolean).join(': ') },
    { title: 'Since', width: '6rem', class: 'number muted', cell: (it) => age(parseTime(it.lastTransitionTime)) },
  ];
  return (
    valid.length > 0 &&
    card(
      'Conditions',
      null,
      table(columns, valid, (it) => String(valid.indexOf(it))),
    )
  );
}
