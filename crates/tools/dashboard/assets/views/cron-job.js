// The buttons that run, suspend and resume a CronJob, and their confirmations.

import { request } from '../client/http.js';
import { create, objectPath, patch } from '../client/objects.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { button } from '../ui/controls.js';
import { confirmChange } from '../ui/dialog.js';
import { icon } from '../ui/icons.js';
import { note } from '../ui/parts.js';

/** @import {Application} from '../model/applications.js' */

const CRON_JOBS = { group: 'batch', version: 'v1', plural: 'cronjobs' };
const JOBS = { group: 'batch', version: 'v1', plural: 'jobs' };
/** A Job's name has at most 63 characters, of which `-manual-` and the random suffix take 13. */
const MAX_PREFIX_CHARS = 50;

/** @param {Application} app */
export function cronJobButtons(app) {
  const { kind, namespace, name, isSuspended } = app;
  if (kind !== 'CronJob') return false;
  const mayRun = [may('get', CRON_JOBS, namespace, { name }), may('create', JOBS, namespace)].every(Boolean);
  return [
    mayRun && button([icon('run'), 'Run now'], () => confirmRun(app)),
    may('patch', CRON_JOBS, namespace, { name }) &&
      button(isSuspended ? [icon('restart'), 'Resume'] : [icon('pause'), 'Suspend'], () => confirmSuspension(app)),
  ];
}

/**
 * Creates a Job as `kubectl create job --from` does.
 * @param {Application} app
 */
function confirmRun(app) {
  const { namespace, name } = app;
  confirmChange({
    title: `Run ${name} now?`,
    verb: 'Run now',
    body: () => [
      h('p', 'Starts a Job from the template of the CronJob ', h('span.strong', name), ` in ${namespace}.`),
      app.pods.some((pod) => !pod.isFinished) &&
        note('warn', 'One of its Jobs is still running. The new one runs beside it, whatever the concurrency policy.'),
    ],
    run: async () => {
      const cronJob = await request(objectPath(CRON_JOBS, app));
      const { metadata: template = {}, spec } = cronJob.spec.jobTemplate;
      const owner = { apiVersion: 'batch/v1', kind: 'CronJob', name, uid: cronJob.metadata.uid, controller: true };
      const metadata = {
        generateName: `${name.slice(0, MAX_PREFIX_CHARS).replace(/\.$/, '')}-manual-`,
        labels: template.labels,
        annotations: { ...template.annotations, 'cronjob.kubernetes.io/instantiate': 'manual' },
        ownerReferences: [owner],
      };
      await create(JOBS, namespace, { apiVersion: 'batch/v1', kind: 'Job', metadata, spec });
    },
  });
}

/** @param {Application} app */
function confirmSuspension(app) {
  const { namespace, name, isSuspended } = app;
  const verb = isSuspended ? 'Resume' : 'Suspend';
  const effect = isSuspended
    ? 'follows its schedule again. If it has missed a run, one starts at once, unless its starting deadline has passed.'
    : 'starts no further Jobs. Running Jobs continue.';
  confirmChange({
    title: `${verb} ${name}?`,
    verb,
    body: () => h('p', 'The CronJob ', h('span.strong', name), ` in ${namespace} ${effect}`),
    run: () => patch(objectPath(CRON_JOBS, app), { spec: { suspend: !isSuspended } }),
  });
}
