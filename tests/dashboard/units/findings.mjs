// How the page groups findings, and when it may say that all is well.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { h } from '../../../crates/tools/dashboard/assets/lib/dom.js';
import { gapsOf, groupByCause, manualHref } from '../../../crates/tools/dashboard/assets/model/findings.js';

const object = (name) => ({ kind: 'Widget', namespace: '', name });

function finding(name, cause, severity = 'error') {
  return { object: object(name), causedBy: cause && object(cause), severity, sinceUnixMs: 1 };
}

function grouped(...all) {
  return groupByCause(all).map(({ finding, effects }) => [finding, ...effects].map((it) => it.object.name).join(' '));
}

test('effects are listed under their first cause, and errors come first', () => {
  const all = [finding('disk', '', 'warning'), finding('site', 'shop'), finding('shop', 'node'), finding('node')];
  assert.deepEqual(grouped(...all), ['node site shop', 'disk']);
});

test('a finding whose cause is hidden or circular is not lost', () => {
  assert.deepEqual(grouped(finding('shop', 'hidden')), ['shop']);
  assert.deepEqual(grouped(finding('a', 'b'), finding('b', 'a'), finding('c', 'c')), ['a', 'b', 'c']);
});

test('all is well only if every check has run in full', () => {
  const report = { checks: [{ check: 'nodes' }], findings: [] };
  assert.deepEqual(gapsOf({ report }), []);
  assert.deepEqual(gapsOf({ report, error: 'no leader' }), ['no leader']);
  assert.deepEqual(gapsOf({ report }, ['jobs']), ['jobs: the check has not run']);
  const partial = { checks: [{ check: 'nodes' }, { check: 'disk', unchecked: ['a is silent'] }] };
  assert.deepEqual(gapsOf({ report: partial }), ['disk: a is silent']);
  assert.deepEqual(gapsOf({ report: partial }, ['nodes']), []);
  for (const found of [{}, { report: { checks: [] } }, { report: { ...report, omitted: [{ count: 2 }] } }])
    assert.equal(gapsOf(found).length, 1);
});

test('a finding links to its page, or to the list of reasons if it names none', () => {
  const href = (found) => h('a', { href: manualHref(found) }).props.href;
  assert.equal(href({ page: 'operate/nodes#drain-a-node' }), 'manual/operate/nodes#drain-a-node');
  assert.equal(href({}), 'manual/reference/findings#reasons');
});
