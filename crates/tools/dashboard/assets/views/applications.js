// All applications, with their rollouts and findings.

import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { param } from '../lib/router.js';
import { applications } from '../model/applications.js';
import { findings } from '../model/findings.js';
import { imageNames } from '../model/releases.js';
import { scope } from '../model/scope.js';
import { searchBox, segments } from '../ui/controls.js';
import { uncheckedNote } from '../ui/findings.js';
import { icon } from '../ui/icons.js';
import { applicationHref, logsHref, mayReadLogs } from '../ui/links.js';
import { problemLine } from '../ui/lists.js';
import { age, badge, empty, unavailable } from '../ui/parts.js';
import { rolloutBar } from '../ui/rollout.js';
import { pagedTable } from '../ui/table.js';

/** @import {Application} from '../model/applications.js' */

/** @returns {import('../ui/shell.js').Page} */
export function applicationsPage() {
  const all = applications(scope());
  const nameImage = imageNames(scope());
  const imagesOf = (/** @type {Application} */ app) => app.images.map((image) => nameImage(app.namespace, image));
  const chosen = param('show') ? all.items.filter(({ tone }) => tone !== 'ok' && tone !== 'idle') : all.items;
  const shown = search(chosen, param('q'), (app) =>
    [app.namespace, app.name, app.kind, app.partOf, app.status, ...app.images, ...imagesOf(app)].join(' '),
  );
  const none =
    all.items.length > 0
      ? empty('search', 'No application matches')
      : empty(
          'applications',
          'No applications yet',
          'Deployments, StatefulSets, DaemonSets, Jobs and CronJobs appear here.',
        );
  return {
    title: 'Applications',
    subtitle: all.state === 'ready' && count(all.items.length, 'application'),
    isScoped: true,
    body: [
      h(
        'div.toolbar',
        searchBox('Filter applications'),
        segments('Show', 'show', [
          ['', 'All'],
          ['unhealthy', 'Not healthy'],
        ]),
      ),
      all.items.length > 0 && uncheckedNote(findings(scope()), ['workloads', 'jobs']),
      h('div.card', unavailable(all, 'applications') || (shown.length > 0 ? applicationTable(shown, imagesOf) : none)),
    ],
  };
}

/**
 * @param {Application[]} apps
 * @param {(app: Application) => string[]} imagesOf
 */
function applicationTable(apps, imagesOf) {
  /** @param {Application} app */
  const name = (app) => [
    h('a.strong', { href: applicationHref(app) }, app.name),
    h('span.aside', scope() ? app.kind : `${app.kind} in ${app.namespace}`),
    app.partOf && h('span.tag', { title: `Part of ${app.partOf}` }, app.partOf),
    problemLine(app) || h('p.sub', imagesOf(app).join(', ')),
  ];
  /** @param {Application} app */
  const logs = (app) =>
    h('a.tool', { href: logsHref(app.namespace, app.id), 'aria-label': `Logs of ${app.name}` }, icon('logs'));
  return pagedTable(
    [
      { title: 'Name', cell: name },
      { title: 'Status', width: '10.5rem', cell: badge },
      { title: 'Pods', width: '14rem', cell: rolloutBar },
      { title: 'Age', width: '6rem', class: 'number muted', cell: (app) => age(app.created) },
      Boolean(mayReadLogs(scope())) && { title: 'Logs', width: '4.5rem', class: 'number', cell: logs },
    ],
    apps,
  );
}
