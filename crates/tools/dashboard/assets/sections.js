// The sections of the page, in the order of the navigation.

import { may, mayApply } from './client/rights.js';
import { lazy } from './lib/lazy.js';
import { EVENTS } from './model/events.js';
import { HTTP_ROUTES, INGRESSES, SERVICES } from './model/network.js';
import { NODES } from './model/nodes.js';
import { PODS } from './model/pods.js';
import { defaultNamespace, scope } from './model/scope.js';
import { WORKLOADS } from './model/workloads.js';
import { mayReadLogs } from './ui/links.js';
import { failure, loading } from './ui/parts.js';
import { applicationsPage } from './views/applications.js';
import { nodesPage } from './views/nodes.js';
import { overviewPage } from './views/overview.js';
import { podsPage } from './views/pods.js';

/** @import {Page} from './ui/shell.js' */

/**
 * @typedef {object} Section
 * @property {string} path The first segment of its addresses.
 * @property {string} title
 * @property {string} [group] The heading above it in the navigation.
 * @property {import('./ui/icons.js').IconName} icon
 * @property {string} shortcut The key that opens it after `g`.
 * @property {() => boolean | undefined} isVisible Whether the viewer's rights give it any content.
 * @property {(...names: string[]) => Page} page Gets the rest of the path.
 */

const applicationPage = lazyPage(async () => (await import('./views/application.js')).applicationPage);
const applyPage = lazyPage(async () => (await import('./views/apply.js')).applyPage);
const eventsPage = lazyPage(async () => (await import('./views/events.js')).eventsPage);
const historyPage = lazyPage(async () => (await import('./views/history.js')).historyPage);
const kindsPage = lazyPage(async () => (await import('./views/kinds.js')).kindsPage);
const logsPage = lazyPage(async () => (await import('./views/logs.js')).logsPage);
const nodePage = lazyPage(async () => (await import('./views/node.js')).nodePage);
const objectPage = lazyPage(async () => (await import('./views/object.js')).objectPage);
const objectsPage = lazyPage(async () => (await import('./views/objects.js')).objectsPage);
const podPage = lazyPage(async () => (await import('./views/pod.js')).podPage);
const projectPage = lazyPage(async () => (await import('./views/projects.js')).projectPage);
const projectsPage = lazyPage(async () => (await import('./views/projects.js')).projectsPage);
const routesPage = lazyPage(async () => (await import('./views/routes.js')).routesPage);
const searchPage = lazyPage(async () => (await import('./views/search.js')).searchPage);
const servicesPage = lazyPage(async () => (await import('./views/services.js')).servicesPage);
const terminalPage = lazyPage(async () => (await import('./views/terminal.js')).terminalPage);
const yamlPage = lazyPage(async () => (await import('./views/yaml.js')).yamlPage);

/** @type {Section[]} */
export const SECTIONS = [
  { path: '', title: 'Overview', icon: 'overview', shortcut: 'o', isVisible: () => true, page: overviewPage },
  { path: 'search', title: 'Search', icon: 'search', shortcut: 'f', isVisible: () => true, page: searchPage },
  {
    path: 'projects',
    title: 'Projects',
    group: 'Workloads',
    icon: 'projects',
    shortcut: 'r',
    isVisible: () => WORKLOADS.some((resource) => may('list', resource, scope())),
    page: (namespace, name) => (name ? projectPage(namespace, name) : projectsPage()),
  },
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
 * A view whose modules are not loaded with the page.
 * @template {unknown[]} A
 * @param {() => Promise<(...args: A) => Page>} load
 * @returns {(...args: A) => Page}
 */
function lazyPage(load) {
  const get = lazy(load);
  return (...args) => {
    const { value, hasFailed } = get();
    if (hasFailed) return { title: 'Not available', body: failure('Failed to load this view. Reload the page.') };
    return value ? value(...args) : { title: 'Loading', isLoading: true, body: loading() };
  };
}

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
