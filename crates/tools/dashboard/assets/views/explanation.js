// Why an object does not work: its causes, the steps of a request, and what each node lacks.

import { explain } from '../client/endpoints.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { button } from '../ui/controls.js';
import { nodeLink } from '../ui/links.js';
import { age, badge, card, loading, note } from '../ui/parts.js';
import { table } from '../ui/table.js';

/** @import {Cause, Explanation, Step, Target, Trace, Verdict} from '../client/endpoints.js' */

const MAX_NODES = 50;
const REFRESH_MS = 5000;
/** Each trace connects to pods, which may log that. */
const TRACE_REFRESH_MS = 60_000;
/** @type {Record<Step['outcome'], import('../model/pods.js').State>} */
const OUTCOMES = {
  passed: { status: 'OK', tone: 'ok' },
  failed: { status: 'Failed', tone: 'bad' },
  unknown: { status: 'Unknown', tone: 'warn' },
};

/**
 * Why a pod or a workload does not run.
 * @param {Target} target
 * @param {import('../model/pods.js').State} state Shown until the server has answered.
 */
export function explanationCard(target, { tone, problem }) {
  const answer = explain(target, REFRESH_MS);
  const text = !answer.value?.causes.length && (problem?.text ?? answer.value?.summary);
  const causeTone = tone === 'ok' || tone === 'idle' ? 'bad' : tone;
  return card('Why it does not run', null, findings(answer, causeTone, text && note(tone, text)));
}

/**
 * What a CronJob or an autoscaler does next, and what stops it.
 * @param {Target} target
 */
export function diagnosisCard(target) {
  const answer = explain(target, REFRESH_MS);
  const state = answer.value?.workload.map((line) => h('p', line.trim()));
  return card('Diagnosis', null, findings(answer, 'warn', state && h('div', state)));
}

/**
 * The steps of a request from an Ingress, a route or a Service to its pods.
 * @param {Target} target
 */
export function requestPathCard(target) {
  const answer = explain(target, TRACE_REFRESH_MS);
  const { value, receivedAt, isLoading } = answer;
  const aside = h(
    'div.row',
    h('span.muted', age(receivedAt, ' ago')),
    button('Try again', () => answer.refresh(), { isDisabled: isLoading }),
  );
  const state = value?.traces.length === 0 && value.causes.length === 0 && h('p', value.workload[0]);
  return card('Request path', aside, findings(answer, 'bad', state));
}

/**
 * @param {import('../client/poll.js').Poll<Explanation>} answer
 * @param {import('../model/objects.js').Tone} tone That of the causes.
 * @param {import('../lib/dom.js').Child} state Shown below the causes.
 */
function findings({ value, error }, tone, state) {
  const { causes = [], traces = [], nodes = [], notes = [], nodeName = null } = value ?? {};
  const texts = [
    ...causes.map((cause) => note(tone, causeContent(cause))),
    state,
    ...(nodeName ? [] : notes).map((text) => h('p.muted', text)),
    error && h('p.muted', `No further explanation is available: ${error.message}`),
  ];
  return [
    texts.some(Boolean) && h('div.padded.stack', texts),
    !value && !error && loading(),
    traces.map(traceTable),
    !nodeName && nodes.length > 0 && verdictTable(nodes),
  ];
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
    { title: 'Finding', class: 'prose', cell: ({ message }) => message },
  ];
  return [h('h3.trace', `Requests for ${request}`), table(columns, numbered, ({ index }) => String(index))];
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
