// Why an object does not work: its causes, the steps of a request, and what each node lacks.

import { explain } from '../client/endpoints.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { nodeLink } from '../ui/links.js';
import { badge, card, loading, note } from '../ui/parts.js';
import { table } from '../ui/table.js';

/** @import {Cause, Step, Target, Trace, Verdict} from '../client/endpoints.js' */

const MAX_NODES = 50;
/** The kinds whose explanation follows a request to the pods. */
const TRACED_KINDS = /^(service|ingress|httproute|grpcroute)/i;
/** @type {Record<Step['outcome'], import('../model/pods.js').State>} */
const OUTCOMES = {
  passed: { status: 'OK', tone: 'ok' },
  failed: { status: 'Failed', tone: 'bad' },
  unknown: { status: 'Unknown', tone: 'warn' },
};

/**
 * @param {Target} target Any object that `kontiki explain` accepts.
 * @param {import('../model/pods.js').State} state Shown until the server has answered.
 */
export function explanationCard(target, { tone, problem }) {
  const { value, error } = explain(target);
  const causes = value?.causes ?? [];
  const fallback = causes.length === 0 && (problem?.text ?? value?.summary);
  const nodes = value && !value.nodeName ? value.nodes : [];
  const notes = value && !value.nodeName ? value.notes : [];
  const traces = value?.traces ?? [];
  // The caller may take an object for healthy, and only the explanation finds that it is not.
  const causeTone = tone === 'ok' || tone === 'idle' ? 'bad' : tone;
  return card(
    TRACED_KINDS.test(target.kind) ? 'The way of a request' : 'Why it does not run',
    null,
    h(
      'div.padded.stack',
      causes.map((cause) => note(causeTone, causeContent(cause))),
      fallback && note(tone, fallback),
      notes.map((text) => h('p.muted', text)),
      error && h('p.muted', `No further explanation is available: ${error.message}`),
    ),
    !value && !error && loading(),
    traces.map(traceTable),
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

/** @param {Trace} trace */
function traceTable({ request, steps }) {
  const numbered = steps.map((step, index) => ({ ...step, index }));
  /** @type {import('../ui/table.js').Column<Step & {index: number}>[]} */
  const columns = [
    { title: 'Step', width: '9rem', cell: ({ stage }) => stage },
    { title: 'Result', width: '7rem', cell: ({ outcome }) => badge(OUTCOMES[outcome]) },
    { title: `Requests for ${request}`, class: 'prose', cell: ({ message }) => message },
  ];
  return table(columns, numbered, ({ index }) => String(index));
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
