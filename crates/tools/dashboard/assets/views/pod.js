// One pod: why it does not run, its containers with their usage and settings, and its events.

import { fieldIs, live, pathOf } from '../client/live.js';
import { poll } from '../client/poll.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { bytes, cores } from '../lib/format.js';
import { href, queryString } from '../lib/router.js';
import { eventsOf } from '../model/events.js';
import { readAmounts } from '../model/objects.js';
import { isUnwell, PODS } from '../model/pods.js';
import { imageNames } from '../model/releases.js';
import { WORKLOADS } from '../model/workloads.js';
import { findingsCard } from '../ui/findings.js';
import { historyButton, logsButton, nodeLink, objectLink, yamlButton } from '../ui/links.js';
import { eventCard } from '../ui/lists.js';
import { age, badge, card, facts, missing } from '../ui/parts.js';
import { table } from '../ui/table.js';
import { deleteButton } from './actions.js';
import { settingsCard } from './containers.js';
import { explanationCard } from './explanation.js';
import { usageGraphs } from './graphs.js';
import { keptLogsCard } from './kept-logs.js';
import { referenceLinks } from './references.js';
import { terminalButton } from './terminal.js';

/** @import {Json} from '../client/http.js' */
/** @import {Child} from '../lib/dom.js' */
/** @import {Amounts} from '../model/objects.js' */
/** @import {Container, Pod} from '../model/pods.js' */

const POD_METRICS = { group: 'metrics.k8s.io', version: 'v1beta1', plural: 'pods' };

/**
 * @param {string} namespace
 * @param {string} name
 * @returns {import('../ui/shell.js').Page}
 */
export function podPage(namespace, name) {
  const all = live(PODS, namespace);
  const pod = all.items.find((it) => it.name === name);
  const keptLogs = () => keptLogsCard(namespace, { pod: name });
  if (!pod) return { title: name, body: [missing(all, 'pod'), all.state === 'ready' && keptLogs()] };

  const [plural, ownerName] = pod.owner.split('/');
  const ownerKind = WORKLOADS.find((workload) => workload.plural === plural)?.kind;
  return {
    title: name,
    badge: badge(pod),
    subtitle: `Pod in ${namespace}`,
    actions: [
      logsButton(namespace, `pods/${name}`),
      terminalButton([pod]),
      yamlButton(PODS, pod),
      historyButton(PODS, pod),
      deleteButton(PODS, pod, href(['pods'])),
    ],
    body: [
      findingsCard('Pod', pod),
      h(
        'div.card.padded',
        facts([
          ['Application', ownerKind && objectLink({ kind: ownerKind, namespace, name: ownerName })],
          ['Node', nodeLink(pod.node) || 'None yet'],
          ['Address', pod.address],
          ['Uses', referenceLinks(pod)],
          ['Created', age(pod.created, ' ago')],
        ]),
      ),
      isUnwell(pod) && explanationCard({ kind: 'pods', namespace, name }, pod),
      card('Containers', null, containerTable(pod)),
      pod.isFinished && pod.tone === 'bad' && keptLogs(),
      settingsCard(pod),
      pod.node &&
        usageGraphs(PODS, pod, { marks: { amounts: pod.requests, label: 'requested' }, podLabels: pod.labels }),
      eventCard(eventsOf('Pod', pod)),
    ],
  };
}

/** @param {Pod} pod */
function containerTable(pod) {
  const usage = containerUsage(pod);
  const nameImage = imageNames(pod.namespace);
  /** @type {(key: keyof Amounts, format: (value: number) => string) => (container: Container) => Child} */
  const amount = (key, format) => (container) => {
    const [used, requested] = [usage.get(container.name)?.[key], container.requests[key]];
    return [used === undefined ? '–' : format(used), requested > 0 && h('p.sub', `${format(requested)} requested`)];
  };
  /** @type {import('../ui/table.js').Column<Container>[]} */
  const columns = [
    {
      title: 'Name',
      cell: (it) => [
        h('span.strong', it.name),
        it.isInit && h('span.tag', 'init'),
        it.isEphemeral && h('span.tag', 'ephemeral'),
        h('p.sub', { title: it.image }, nameImage(pod.namespace, it.image)),
      ],
    },
    {
      title: 'Status',
      width: '14rem',
      cell: (it) => (pod.node ? badge(it) : badge({ status: 'Waiting', tone: 'idle' })),
    },
    { title: 'Restarts', width: '6rem', class: 'number', cell: (it) => it.restarts },
    { title: 'CPU', width: '10rem', class: 'number', cell: amount('cpu', cores) },
    { title: 'Memory', width: '11rem', class: 'number', cell: amount('memory', bytes) },
  ];
  return table(columns, pod.containers, (container) => container.name);
}

/**
 * @param {Pod} pod
 * @returns {Map<string, Amounts>}
 */
function containerUsage({ namespace, name, containers }) {
  if (!containers.some((it) => it.isRunning) || !may('list', POD_METRICS, namespace)) return new Map();
  const url = pathOf(POD_METRICS, namespace) + queryString({ fieldSelector: fieldIs('metadata.name', name) });
  /** @type {Json[]} */
  const measured = poll(url, { everyMs: 5000, isOptional: true }).value?.items?.[0]?.containers ?? [];
  return new Map(measured.map((it) => [it.name, readAmounts(it.usage)]));
}
