// The first view must not wait for the code of all the others.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

const MAIN = new URL('../../../crates/tools/dashboard/assets/main.js', import.meta.url);
/** Each module is a request, and each level of imports is a round trip. */
const [MAX_MODULES, MAX_LEVELS] = [56, 5];

function importsOf(url) {
  const found = readFileSync(new URL(url), 'utf8').matchAll(/^(?:import|export|\}) .*from '(.+)';$/gm);
  return [...found].map(([, path]) => new URL(path, url).href);
}

test('the page starts with few modules', () => {
  const levels = new Map([[MAIN.href, 1]]);
  for (const [url, level] of levels) {
    for (const next of importsOf(url)) if (!levels.has(next)) levels.set(next, level + 1);
  }
  assert.ok(levels.has(new URL('views/overview.js', MAIN).href));
  assert.ok(levels.size <= MAX_MODULES, `${levels.size} modules; import new views with lazyPage in sections.js`);
  assert.ok(Math.max(...levels.values()) <= MAX_LEVELS);
});
