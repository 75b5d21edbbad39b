// The sections of the page, in the order of the navigation.

import { may, mayApply } from './client/rights.js';
import { EVENTS } from './model/events.js';
import { NODES } from './model/nodes.js';
import { PODS } from './model/pods.js';
import { defaultNamespace, scope } from './model/scope.js';
import { WORKLOADS } from './model/workloads.js';
import { mayReadLogs } from './ui/links.js';
import { applicationPage } from './views/application.js';
import { applicationsPage } from './views/applications.js';
import { applyPage } from './views/apply.js';
import { eventsPage } from './views/events.js';
import { historyPage } from './views/history.js';
import { logsPage } from './views/logs.js';
import { nodePage } from './views/node.js';
import { nodesPage } from './views/nodes.js';
import { overviewPage } from './views/overview.js';
import { podPage } from './views/pod.js';
import { podsPage } from './views/pods.js';

/**
 * @typedef {object} Section
 * @property {string} path The first segment of its addresses.
 * @property {string} title
 * @property {import('./ui/icons.js').IconName} icon
 * @property {string} shortcut The key that opens it after `g`.
 * @property {() => boolean | undefined} isVisible Whether the viewer's rights give it any content.
 * @property {(...names: string[]) => import('./ui/shell.js').Page} page Gets the rest of the path.
 */

/** @type {Section[]} */
export const SECTIONS = [
  { path: '', title: 'Overview', icon: 'overview', shortcut: 'o', isVisible: () => true, page: overviewPage },
  {
    path: 'applications',
    title: 'Applications',
    icon: 'applications',
    shortcut: 'a',
    isVisible: () => WORKLOADS.some((resource) => may('list', resource, scope())),
    page: (namespace, plural, name) => (name ? applicationPage(namespace, plural, name) : applicationsPage()),
  },
  {
    path: 'pods',
    title: 'Pods',
    icon: 'pods',
    shortcut: 'p',
    isVisible: () => may('list', PODS, scope()),
    page: (namespace, name) => (name ? podPage(namespace, name) : podsPage()),
  },
  {
    path: 'nodes',
    title: 'Nodes',
    icon: 'nodes',
    shortcut: 'n',
    isVisible: () => may('list', NODES, ''),
    page: (name) => (name ? nodePage(name) : nodesPage()),
  },
  { path: 'logs', title: 'Logs', icon: 'logs', shortcut: 'l', isVisible: () => mayReadLogs(scope()), page: logsPage },
  {
    path: 'events',
    title: 'Events',
    icon: 'events',
    shortcut: 'e',
    isVisible: () => may('list', EVENTS, scope()),
    page: eventsPage,
  },
  {
    path: 'history',
    title: 'History',
    icon: 'history',
    shortcut: 'h',
    isVisible: () => [PODS, ...WORKLOADS].some((resource) => may('watch', resource, scope())),
    page: historyPage,
  },
  {
    path: 'apply',
    title: 'Apply',
    icon: 'apply',
    shortcut: 'y',
    isVisible: () => mayApply(defaultNamespace()),
    page: applyPage,
  },
];

export function visibleSections() {
  return SECTIONS.filter((section) => section.isVisible());
}
