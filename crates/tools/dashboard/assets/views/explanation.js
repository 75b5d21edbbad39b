// Why a pod does not run: the causes that the server has found, and what each node lacks.

import { explain } from '../client/endpoints.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { nodeLink } from '../ui/links.js';
import { badge, card, loading, note } from '../ui/parts.js';
import { table } from '../ui/table.js';

/** @import {Cause, Target, Verdict} from '../client/endpoints.js' */

const MAX_NODES = 50;

/**
 * @param {Target} target A pod or a workload.
 * @param {import('../model/pods.js').State} state Shown until the server has answered.
 */
export function explanationCard(target, { tone, problem }) {
  const { value, error } = explain(target);
  const causes = value?.causes ?? [];
  const fallback = causes.length === 0 && (problem?.text ?? value?.summary);
  const nodes = value && !value.nodeName ? value.nodes : [];
  const notes = value && !value.nodeName ? value.notes : [];
  return card(
    'Why it does not run',
    null,
    h(
      'div.padded.stack',
      causes.map((cause) => note(tone, causeContent(cause))),
      fallback && note(tone, fallback),
      notes.map((text) => h('p.muted', text)),
      error && h('p.muted', `No further explanation is available: ${error.message}`),
    ),
    !value && !error && loading(),
    nodes.length > 0 && verdictTable(nodes),
  );
}

/** @param {Cause} cause */
function causeContent({ summary, details, log, remedy }) {
  return [
    h('strong', summary),
    details.map((detail) => h('p', detail)),
    log.length > 0 && h('pre', { 'aria-label': 'The end of its log' }, log.join('\n')),
    remedy && h('p', remedy),
  ];
}

/**
 * The nodes with the fewest refusals are listed first.
 * @param {Verdict[]} nodes
 */
function verdictTable(nodes) {
  const sorted = [...nodes].sort((a, b) => a.refusals.length - b.refusals.length || a.node.localeCompare(b.node));
  /** @type {import('../ui/table.js').Column<Verdict>[]} */
  const columns = [
    { title: 'Node', width: '18%', cell: ({ node }) => nodeLink(node) },
    {
      title: 'Fits',
      width: '6rem',
      cell: ({ fits }) => badge(fits ? { status: 'Yes', tone: 'ok' } : { status: 'No', tone: 'warn' }),
    },
    {
      title: 'Reason',
      width: '28%',
      class: 'prose',
      cell: ({ refusals }) => refusals.map(({ reasons }) => h('p', reasons.join(', '))),
    },
    { title: 'Requires', class: 'prose', cell: ({ refusals }) => refusals.map(({ remedy }) => h('p', remedy)) },
  ];
  const omitted = nodes.length - MAX_NODES;
  return [
    table(columns, sorted.slice(0, MAX_NODES), ({ node }) => node),
    omitted > 0 && h('p.pager.muted', `${count(omitted, 'more node')}; kontiki explain lists all.`),
  ];
}
