// The shapes and axes of graphs, and which Ingresses count for an application.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { INGRESSES, SERVICES } from '../../../crates/tools/dashboard/assets/model/network.js';
import { routesTo, sumPoints } from '../../../crates/tools/dashboard/assets/model/usage-history.js';
import { outline, roundUpBytes, roundUpDecimal } from '../../../crates/tools/dashboard/assets/ui/chart.js';

test('missing points are gaps, not zeros', () => {
  assert.equal(outline([null, 0, 2, null, 1], 2).line, 'M1 100L2 0h0M4 50h0');
  assert.deepEqual(
    sumPoints([
      [null, 1, null, 2],
      [null, null, 0, 3],
    ]),
    [null, 1, 0, 5],
  );
});

test('axes end at round numbers', () => {
  assert.deepEqual([0.13, 1, 4.1, 81].map(roundUpDecimal), [0.2, 1, 6, 100]);
  assert.deepEqual([130 * 2 ** 20, 900 * 2 ** 20].map(roundUpBytes), [200 * 2 ** 20, 2 ** 30]);
});

test('an Ingress counts if one of its Services selects the pods', () => {
  const metadata = (name) => ({ namespace: 'shop', name });
  const service = (name, selector) => SERVICES.read({ metadata: metadata(name), spec: { selector } });
  const backend = (name) => ({ service: { name, port: { number: 80 } } });
  const services = [service('web', { app: 'web' }), service('canary', { app: 'web', track: 'new' }), service('manual')];
  const ingresses = Object.entries({
    byPath: { rules: [{}, { http: { paths: [{ backend: backend('web') }] } }] },
    byDefault: { defaultBackend: backend('web') },
    otherPods: { defaultBackend: backend('canary') },
    noSelector: { defaultBackend: backend('manual') },
  }).map(([name, spec]) => INGRESSES.read({ metadata: metadata(name), spec }));
  const found = routesTo('shop', { app: 'web', tier: 'front' }, services, ingresses);
  assert.deepEqual(
    found.map(({ name }) => name),
    ['byPath', 'byDefault'],
  );
});
