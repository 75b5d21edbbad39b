// The frame around every view: the cluster's name, navigation, the namespace, the state of the connection, and the user.

import { health } from '../client/endpoints.js';
import { clusterName, logOut, session } from '../client/session.js';
import { h } from '../lib/dom.js';
import { groupBy } from '../lib/lists.js';
import { isOffline } from '../lib/pool.js';
import { href, route, setParams } from '../lib/router.js';
import { maySeeAll, namespaces, scope, setScope } from '../model/scope.js';
import { visibleSections } from '../sections.js';
import { select, valueOf } from './controls.js';
import { dialog } from './dialog.js';
import { icon } from './icons.js';
import { badge, note } from './parts.js';
import { showShortcuts } from './shortcuts.js';
import { otherTheme, switchTheme } from './theme.js';

/** @import {Child} from '../lib/dom.js' */
/** @import {Choice} from './controls.js' */

/**
 * @typedef {object} Page
 * @property {string} title
 * @property {string} [section] The path of the section to mark in the navigation, if not the address's.
 * @property {Child} [badge] Shown next to the title.
 * @property {Child} [subtitle]
 * @property {Child} [actions]
 * @property {boolean} [isScoped] Whether the selected namespace applies.
 * @property {boolean} [isLoading] Whether this only stands in for the view.
 * @property {Child} body
 */

/**
 * The replicas' addresses from the last health report. They are offered as links if the page's own
 * replica stops responding.
 * @type {string[]}
 */
let replicas = [];
/** On a narrow screen, the navigation is folded away. */
let isMenuOpen = false;

export function focusTitle() {
  /** @type {HTMLElement | null} */
  const target = document.querySelector('main [autofocus]') ?? document.querySelector('h1');
  target?.focus({ preventScroll: true });
}

/** @param {Page} page */
export function shell(page) {
  const heading = h(
    'div.heading',
    h('div.row', h('h1', { tabindex: -1 }, page.title), page.badge),
    h('p.muted', page.subtitle),
  );
  const header = h('header', heading, h('div.row.actions', page.actions, page.isScoped && namespacePicker()));
  return [
    h('button.button.skip', { onclick: focusTitle }, 'Skip to content'),
    sidebar(page.section ?? route.path[0]),
    h('main', { key: route.path.join('/') }, header, offlineNote(), page.body),
    dialog(),
  ];
}

/** @param {string} current The path of the current section. */
function sidebar(current) {
  // A listener that returned false would cancel the navigation.
  const onclick = () => void (isMenuOpen = false);
  const groups = [...groupBy(visibleSections(), ({ group = '' }) => group)].map(([group, sections]) =>
    h(
      'div.group',
      { key: group },
      group && h('p', group),
      sections.map(({ path, title, icon: name }) =>
        h(
          'a',
          { key: path, href: href([path]), 'aria-current': path === current ? 'page' : undefined, onclick },
          icon(name),
          title,
        ),
      ),
    ),
  );
  /** @type {(name: import('./icons.js').IconName, label: string, onclick: () => void) => Child} */
  const tool = (name, label, onclick) => h('button.tool', { 'aria-label': label, title: label, onclick }, icon(name));
  const connection = badge(isOffline() ? { status: 'Reconnecting', tone: 'warn' } : { status: 'Live', tone: 'ok' });
  return h(
    'aside.sidebar',
    { class: isMenuOpen ? 'open' : '' },
    h(
      'div.brand',
      h('img', { src: 'icon.svg', alt: '', width: 32, height: 32 }),
      h(
        'div.heading',
        h('p.cluster', { title: `The cluster at ${session.server || location.origin}` }, clusterName()),
        h('p.sub', `Kontiki ${session.version}`),
      ),
      h(
        'button.tool.menu-button',
        { 'aria-label': 'Menu', 'aria-expanded': isMenuOpen, onclick: () => (isMenuOpen = !isMenuOpen) },
        icon('menu'),
      ),
    ),
    h('nav', { 'aria-label': 'Views' }, groups),
    h(
      'footer',
      h('p.user', { title: session.user?.name }, session.user?.name),
      h(
        'div.row',
        h('span.connection', { role: 'status' }, connection),
        tool(otherTheme(), `Use the ${otherTheme()} theme`, switchTheme),
        tool('keyboard', 'Keyboard shortcuts', showShortcuts),
        tool('exit', 'Log out', logOut),
      ),
    ),
  );
}

function namespacePicker() {
  const change = (/** @type {string} */ namespace) => {
    setScope(namespace);
    setParams({ of: '', namespace: '', name: '' });
  };
  const { state, items } = namespaces();
  if (state === 'forbidden') {
    const onchange = (/** @type {Event} */ event) => change(valueOf(event).trim());
    return h(
      'label.row.muted',
      'Namespace',
      h('input', { value: scope(), placeholder: 'All', size: 14, spellcheck: 'false', onchange }),
    );
  }
  /** @type {Choice[]} */
  const choices = items.map(({ name }) => [name, name]);
  return select('Namespace', scope(), maySeeAll() ? [['', 'All namespaces'], ...choices] : choices, change);
}

function offlineNote() {
  if (session.login === 'token' && session.user?.isAdmin) {
    replicas = health().value?.members.map((member) => member.apiEndpoint) ?? replicas;
  }
  if (!isOffline()) return false;
  const others = replicas.filter((address) => address !== location.host);
  const links = others.map((address) => [' ', h('a', { href: `https://${address}/dashboard/` }, address)]);
  return h(
    'div.offline',
    note(
      'warn',
      'Reconnecting. This is the last known state.',
      session.login === 'link' && ' If this lasts, check that kontiki dashboard is still running.',
      links.length > 0 && [' If this lasts, try another replica:', links],
    ),
  );
}
