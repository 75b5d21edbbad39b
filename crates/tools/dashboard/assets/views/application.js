// One application: its findings, its rollout, why it does not run, its Services, pods, kept logs and events.

import { h } from '../lib/dom.js';
import { number } from '../lib/format.js';
import { href } from '../lib/router.js';
import { applications, workloadsOf } from '../model/applications.js';
import { eventsOf } from '../model/events.js';
import { kindId } from '../model/kinds.js';
import { isUnwell } from '../model/pods.js';
import { imageNames } from '../model/releases.js';
import { findingsCard } from '../ui/findings.js';
import { historyButton, logsButton, openButton, yamlButton } from '../ui/links.js';
import { eventCard, podTable } from '../ui/lists.js';
import { age, badge, card, facts, missing } from '../ui/parts.js';
import { rolloutBar } from '../ui/rollout.js';
import { deleteButton, workloadButtons } from './actions.js';
import { cronJobButtons } from './cron-job.js';
import { diagnosisCard, explanationCard } from './explanation.js';
import { usageGraphs } from './graphs.js';
import { keptLogsCard } from './kept-logs.js';
import { referenceLinks } from './references.js';
import { exposureOf } from './services.js';
import { terminalButton } from './terminal.js';

/**
 * @param {string} namespace
 * @param {string} plural
 * @param {string} name
 * @returns {import('../ui/shell.js').Page}
 */
export function applicationPage(namespace, plural, name) {
  const all = applications(namespace);
  const app = all.items.find(({ id }) => id === `${plural}/${name}`);
  const workloads = workloadsOf(all.items, plural, name);
  const keptLogs = all.state === 'ready' && keptLogsCard(namespace, { workloads });
  if (!app) return { title: name, body: [missing(all, 'application'), keptLogs] };

  const { status, tone } = app;
  const isFailing = tone === 'bad' || tone === 'warn' || app.pods.some((pod) => pod.problem && !pod.isFinished);
  const pods = [...app.pods].sort((a, b) => Number(isUnwell(b)) - Number(isUnwell(a)));
  const target = { kind: kindId(app), namespace, name };
  const nameImage = imageNames(namespace);
  const exposure = exposureOf(app);
  return {
    title: name,
    badge: badge(app),
    subtitle: `${app.kind} in ${namespace}`,
    actions: [
      openButton(exposure.urls[0]),
      logsButton(namespace, app.id),
      terminalButton(app.pods),
      workloadButtons(app),
      cronJobButtons(app),
      yamlButton(app, app),
      historyButton(app, app),
      deleteButton(app, app, href(['applications'])),
    ],
    body: [
      findingsCard(app.kind, app),
      h(
        'div.card.padded',
        facts([
          [app.schedule ? 'Schedule' : 'Rollout', rolloutBar(app)],
          ['Images', app.images.map((image) => h('p', { title: image }, nameImage(namespace, image)))],
          ['Part of', app.partOf],
          ['Uses', referenceLinks(app)],
          ['Created', age(app.created, ' ago')],
        ]),
      ),
      app.schedule ? diagnosisCard(target) : isFailing && explanationCard(target, { status, tone }),
      exposure.card,
      usageGraphs({ group: app.group, version: 'v1', plural }, app, { podLabels: app.podLabels }),
      pods.length > 0 &&
        card('Pods', h('span.muted', number(pods.length)), podTable(pods, { namespace: false, node: true })),
      keptLogs,
      eventCard(eventsOf(app.kind, app)),
    ],
  };
}
