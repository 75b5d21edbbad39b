// The buttons that scale, restart and delete objects, and their confirmations.

import { request } from '../client/http.js';
import { live } from '../client/live.js';
import { objectPath, patch, remove } from '../client/objects.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { findKind, kindId } from '../model/kinds.js';
import { readMetadata } from '../model/objects.js';
import { button, valueOf } from '../ui/controls.js';
import { confirmChange } from '../ui/dialog.js';
import { icon } from '../ui/icons.js';
import { note } from '../ui/parts.js';

/** @import {Json} from '../client/http.js' */
/** @import {ObjectName} from '../client/objects.js' */
/** @typedef {{group: string, version: string, plural: string, kind: string}} KindName */

const AUTOSCALERS = {
  group: 'autoscaling',
  version: 'v2',
  plural: 'horizontalpodautoscalers',
  read: (/** @type {Json} */ it) => ({ ...readMetadata(it), target: it.spec.scaleTargetRef }),
};
/** The API stores the number of replicas in 32 bits. */
const MAX_REPLICAS = 2 ** 31 - 1;

/**
 * The kinds whose deletion destroys more than an undo can bring back. The viewer has to type the
 * name of such an object.
 * @type {Record<string, string>}
 */
const GRAVE_DELETIONS = {
  namespaces: 'Everything in the namespace is deleted with it, including its volume claims and their data.',
  nodes: 'The pods on this node are deleted without regard for disruption budgets. Drain the node first.',
  persistentvolumeclaims:
    'The volume of this claim and all its data are deleted too, unless the volume has the reclaim policy Retain.',
  persistentvolumes: 'The data on the volume may be deleted too.',
  'customresourcedefinitions.apiextensions.k8s.io': 'All objects of this kind are deleted with it, in every namespace.',
};

/**
 * @param {KindName} kind
 * @param {ObjectName} object
 */
function describe({ kind }, { namespace, name }) {
  return ['the ', kind, ' ', h('span.strong', name), namespace && ` in ${namespace}`];
}

/** @param {import('../model/applications.js').Application} app */
export function workloadButtons(app) {
  const resource = { group: app.group, version: 'v1', plural: app.plural, kind: app.kind };
  const mayRestart = app.group === 'apps' && may('patch', app, app.namespace, { name: app.name });
  return [
    ['Deployment', 'StatefulSet'].includes(app.kind) && scaleButton(resource, app),
    mayRestart && button([icon('restart'), 'Restart'], () => confirmRestart(resource, app)),
  ];
}

/**
 * @param {KindName} kind
 * @param {ObjectName} object
 */
export function scaleButton(kind, object) {
  const scale = { name: object.name, subresource: 'scale' };
  const isAllowed = ['get', 'patch'].map((verb) => may(verb, kind, object.namespace, scale)).every(Boolean);
  return isAllowed && button([icon('scale'), 'Scale'], () => confirmScale(kind, object));
}

/**
 * @param {KindName} kind
 * @param {ObjectName} object
 */
async function confirmScale(kind, object) {
  const path = `${objectPath(kind, object)}/scale`;
  // If this fails, the dialog only lacks the current number, and scaling reports the error.
  const scale = await request(path).catch(() => undefined);
  const current = scale && (scale.spec.replicas ?? 0);
  let text = String(current ?? '');
  const oninput = (/** @type {Event} */ event) => (text = valueOf(event));
  confirmChange({
    title: `Scale ${object.name}`,
    verb: 'Scale',
    isReady: () => /^\d+$/.test(text) && Number(text) <= MAX_REPLICAS && Number(text) !== current,
    body: () => {
      const autoscaler = live(AUTOSCALERS, object.namespace).items.find(
        ({ target }) => target.kind === kind.kind && target.name === object.name,
      );
      return [
        h(
          'p',
          'Sets the replicas of ',
          describe(kind, object),
          '.',
          scale && ` It has ${count(current, 'replica')} now.`,
        ),
        h(
          'label.field',
          'Replicas',
          h('input', {
            type: 'number',
            min: 0,
            max: MAX_REPLICAS,
            required: true,
            autofocus: true,
            value: text,
            oninput,
          }),
        ),
        text === '0' && note('warn', 'All its pods stop.'),
        autoscaler &&
          text !== '0' &&
          note('warn', `The autoscaler ${autoscaler.name} manages this number, and will change it again.`),
      ];
    },
    run: () => patch(path, { spec: { replicas: Number(text) } }),
  });
}

/**
 * @param {KindName} kind
 * @param {import('../model/applications.js').Application} app
 */
function confirmRestart(kind, app) {
  confirmChange({
    title: `Restart ${app.name}?`,
    verb: 'Restart',
    isReady: () => !app.rolloutObstacle,
    body: () => [
      h('p', 'Replaces the pods of ', describe(kind, app), ', following its update strategy.'),
      app.rolloutObstacle && note('warn', app.rolloutObstacle),
    ],
    run: () => {
      const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() };
      return patch(objectPath(kind, app), { spec: { template: { metadata: { annotations } } } });
    },
  });
}

/**
 * @param {{group: string, plural: string}} resource
 * @param {ObjectName} object
 * @param {string} listHref Where the page goes after the deletion.
 */
export function deleteButton(resource, object, listHref) {
  const kind = may('delete', resource, object.namespace, { name: object.name }) && findKind(resource);
  return kind && button([icon('trash'), 'Delete'], () => confirmDelete(kind, object, listHref), { isDanger: true });
}

/**
 * @param {KindName} kind
 * @param {ObjectName} object
 * @param {string} listHref
 */
function confirmDelete(kind, object, listHref) {
  const [warning, page] = [GRAVE_DELETIONS[kindId(kind)], location.hash];
  let typed = '';
  const oninput = (/** @type {Event} */ event) => (typed = valueOf(event));
  confirmChange({
    title: `Delete ${object.name}?`,
    verb: 'Delete',
    isDanger: true,
    isReady: () => !warning || typed.trim() === object.name,
    body: () => [
      h('p', 'Deletes ', describe(kind, object), ', and any objects that it owns.'),
      warning && [
        note('bad', warning),
        h(
          'label.field',
          'Type its name to confirm',
          h('input', { autofocus: true, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', oninput }),
        ),
      ],
    ],
    run: async () => {
      await remove(kind, object);
      if (location.hash === page) location.hash = listHref;
    },
  });
}
