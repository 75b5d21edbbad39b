// The sections of the page, in the order of the navigation.

import { may, mayApply } from './client/rights.js';
import { EVENTS } from './model/events.js';
import { HTTP_ROUTES, INGRESSES, SERVICES } from './model/network.js';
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
import { kindsPage } from './views/kinds.js';
import { logsPage } from './views/logs.js';
import { nodePage } from './views/node.js';
import { nodesPage } from './views/nodes.js';
import { objectPage } from './views/object.js';
import { objectsPage } from './views/objects.js';
import { overviewPage } from './views/overview.js';
import { podPage } from './views/pod.js';
import { podsPage } from './views/pods.js';
import { routesPage } from './views/routes.js';
import { searchPage } from './views/search.js';
import { servicesPage } from './views/services.js';
import { terminalPage } from './views/terminal.js';
import { yamlPage } from './views/yaml.js';

/**
 * @typedef {object} Section
 * @property {string} path The first segment of its addresses.
 * @property {string} title
 * @property {string} [group] The heading above it in the navigation.
 * @property {import('./ui/icons.js').IconName} icon
 * @property {string} shortcut The key that opens it after `g`.
 * @property {() => boolean | undefined} isVisible Whether the viewer's rights give it any content.
 * @property {(...names: string[]) => import('./ui/shell.js').Page} page Gets the rest of the path.
 */

/** @type {Section[]} */
export const SECTIONS = [
  { path: '', title: 'Overview', icon: 'overview', shortcut: 'o', isVisible: () => true, page: overviewPage },
  { path: 'search', title: 'Search', icon: 'search', shortcut: 'f', isVisible: () => true, page: searchPage },
  {
    path: 'applications',
    title: 'Applications',
    group: 'Workloads',
    icon: 'applications',
    shortcut: 'a',
    isVisible: () => WORKLOADS.some((resource) => may('list', resource, scope())),
    page: (namespace, plural, name) => (name ? applicationPage(namespace, plural, name) : applicationsPage()),
  },
  {
    path: 'pods',
    title: 'Pods',
    group: 'Workloads',
    icon: 'pods',
    shortcut: 'p',
    isVisible: () => may('list', PODS, scope()),
    page: (namespace, name, view) =>
      name ? (view === 'terminal' ? terminalPage : podPage)(namespace, name) : podsPage(),
  },
  {
    path: 'nodes',
    title: 'Nodes',
    group: 'Workloads',
    icon: 'nodes',
    shortcut: 'n',
    isVisible: () => may('list', NODES, ''),
    page: (name) => (name ? nodePage(name) : nodesPage()),
  },
  {
    path: 'services',
    title: 'Services',
    group: 'Resources',
    icon: 'services',
    shortcut: 's',
    isVisible: () => may('list', SERVICES, scope()),
    page: servicesPage,
  },
  {
    path: 'ingresses',
    title: 'Ingresses',
    group: 'Resources',
    icon: 'ingresses',
    shortcut: 'i',
    isVisible: () => [INGRESSES, HTTP_ROUTES].some((resource) => may('list', resource, scope())),
    page: routesPage,
  },
  tableSection('configmaps', { title: 'ConfigMaps', icon: 'settings', shortcut: 'c' }),
  tableSection('secrets', { title: 'Secrets', icon: 'key', shortcut: 't' }),
  tableSection('persistentvolumeclaims', { title: 'Volume claims', icon: 'disk', shortcut: 'v' }),
  {
    path: 'objects',
    title: 'All kinds',
    group: 'Resources',
    icon: 'kinds',
    shortcut: 'k',
    isVisible: () => true,
    page: (id, ...names) => (names.length > 0 ? objectPage(id, names) : id ? objectsPage(id) : kindsPage()),
  },
  {
    path: 'yaml',
    title: 'YAML',
    icon: 'code',
    shortcut: '',
    isVisible: () => false,
    page: (id, ...names) => yamlPage(id, names),
  },
  {
    path: 'logs',
    title: 'Logs',
    group: 'Activity',
    icon: 'logs',
    shortcut: 'l',
    isVisible: () => mayReadLogs(scope()),
    page: logsPage,
  },
  {
    path: 'events',
    title: 'Events',
    group: 'Activity',
    icon: 'events',
    shortcut: 'e',
    isVisible: () => may('list', EVENTS, scope()),
    page: eventsPage,
  },
  {
    path: 'history',
    title: 'History',
    group: 'Activity',
    icon: 'history',
    shortcut: 'h',
    isVisible: () => [PODS, ...WORKLOADS].some((resource) => may('watch', resource, scope())),
    page: historyPage,
  },
  {
    path: 'apply',
    title: 'Apply',
    group: 'Activity',
    icon: 'apply',
    shortcut: 'y',
    isVisible: () => mayApply(defaultNamespace()),
    page: applyPage,
  },
];

/**
 * The section of a core kind, which is listed with the server's columns.
 * @param {string} plural
 * @param {Pick<Section, 'title' | 'icon' | 'shortcut'>} entry
 * @returns {Section}
 */
function tableSection(plural, entry) {
  return {
    ...entry,
    path: plural,
    group: 'Resources',
    isVisible: () => may('list', { group: '', plural }, scope()),
    page: () => objectsPage(plural, entry),
  };
}

export function visibleSections() {
  return SECTIONS.filter((section) => section.isVisible());
}
