// The projects with their current releases, and all releases of one project. These views only read.

import { h } from '../lib/dom.js';
import { count, duration } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { href, param } from '../lib/router.js';
import { buildName, commitName, outcomeOf, projects, undoCommand } from '../model/releases.js';
import { scope } from '../model/scope.js';
import { copyButton, searchBox } from '../ui/controls.js';
import { age, badge, card, empty, facts, missing, unavailable } from '../ui/parts.js';
import { pagedTable, paginate } from '../ui/table.js';

/** @import {Live} from '../client/live.js' */
/** @import {Project, Release} from '../model/releases.js' */
/** @import {Page} from '../ui/shell.js' */

const RELEASES_PER_PAGE = 10;

/** @returns {Page} */
export function projectsPage() {
  const all = projects(scope());
  const shown = search(all.items, param('q'), (project) => `${project.namespace} ${project.name}`);
  const none =
    all.items.length > 0
      ? empty('search', 'No project matches')
      : empty('projects', 'No releases yet', 'The releases of kontiki compose up and kontiki apply appear here.');
  const list = shown.length > 0 ? projectTable(shown) : none;
  return {
    title: 'Projects',
    subtitle: all.state === 'ready' && count(all.items.length, 'project'),
    isScoped: true,
    body: [
      h('div.toolbar', searchBox('Filter projects')),
      h('div.card', notRecorded(all) || unavailable(all, 'releases') || list),
    ],
  };
}

/** @param {Live<Project>} list */
function notRecorded({ state }) {
  const advice = 'You may lack the right to see them here. A cluster that records none needs kontiki upgrade.';
  return state === 'forbidden' && empty('lock', 'The releases are not available', advice);
}

/** @param {Project[]} shown */
function projectTable(shown) {
  /** @param {Project} project */
  const name = ({ namespace, name, current }) => [
    h('a.strong', { href: href(['projects', namespace, name]) }, name),
    !scope() && h('span.aside', `in ${namespace}`),
    current?.commit && h('p.sub', commitName(current.commit)),
  ];
  /** @param {Project} project */
  const newest = ({ releases: [release] }) => [
    badge(outcomeOf(release)),
    h('p.sub', `Release ${release.number} by ${release.author}`),
  ];
  /** @param {Project} project */
  const started = ({ releases: [release] }) => age(Date.parse(release.startedAt), ' ago');
  return pagedTable(
    [
      { title: 'Name', cell: name },
      { title: 'Current release', width: '9rem', class: 'number', cell: ({ current }) => current?.number ?? 'None' },
      { title: 'Newest release', width: '16rem', cell: newest },
      { title: 'Started', width: '8rem', class: 'number muted', cell: started },
    ],
    shown,
  );
}

/**
 * @param {string} namespace
 * @param {string} name
 * @returns {Page}
 */
export function projectPage(namespace, name) {
  const all = projects(namespace);
  const project = all.items.find((it) => it.name === name);
  if (!project) {
    const placeholder = notRecorded(all);
    return { title: name, body: placeholder ? h('div.card', placeholder) : missing(all, 'project') };
  }
  const releases = project.releases.map((release) => ({ uid: String(release.number), release }));
  const { shown, pager } = paginate(releases, RELEASES_PER_PAGE);
  return {
    title: name,
    badge: badge(outcomeOf(project.releases[0])),
    subtitle: `Project in ${namespace}`,
    body: [shown.map(({ release }) => releaseCard(release, release === project.current)), pager],
  };
}

/**
 * @param {Release} release
 * @param {boolean} isCurrent
 */
function releaseCard(release, isCurrent) {
  const { number, commit, restores, message } = release;
  const started = Date.parse(release.startedAt);
  const finished = Date.parse(release.finishedAt ?? '');
  const command = undoCommand(release);
  const isRestorable = !isCurrent && release.outcome !== 'Running';
  return card(
    `Release ${number}`,
    h('div.row', isCurrent && h('span.tag', 'current'), badge(outcomeOf(release))),
    h(
      'div.entry',
      message && h('p.release-message', message),
      facts([
        ['Commit', commit && h('span', { title: commit.id }, commitName(commit))],
        ['Author', release.author],
        ['Command', release.command],
        ['Started', age(started, ' ago')],
        ['Took', finished >= started && duration((finished - started) / 1000)],
        ['Went back to', restores && `Release ${restores}`],
      ]),
      h('ul.release-images', { 'aria-label': 'Images' }, release.images.map(imageItem)),
      isRestorable &&
        h('div.row', h('code', command), copyButton(`the command that goes back to release ${number}`, command)),
    ),
  );
}

/** @param {import('../model/releases.js').Image} image */
function imageItem(image) {
  const { workload, container } = image;
  const name = workload.endsWith(`/${container}`) ? workload : `${workload} (${container})`;
  return h('li', h('span.muted', name), h('span', { title: image.image }, buildName(image)));
}
