// After a token has expired, a tab's unfinished work stays with its user.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { credentials, request } from '../../../crates/tools/dashboard/assets/client/http.js';
import { Drain } from '../../../crates/tools/dashboard/assets/model/drain.js';
import { fakeServer } from '../support/fake-server.mjs';

const SESSION = new URL('../../../crates/tools/dashboard/assets/client/session.js', import.meta.url);
const answerFor = (name, server) => ({ login: 'token', user: name ? { name } : null, server });

function storage() {
  const items = new Map();
  return { getItem: (key) => items.get(key) ?? null, setItem: (key, value) => items.set(key, value) };
}

/** A tab with unfinished work of Alice, whose token has expired. */
async function expiredTab(t) {
  const next = fakeServer();
  const window = new EventTarget();
  globalThis.addEventListener = window.addEventListener.bind(window);
  globalThis.sessionStorage = storage();
  globalThis.localStorage = storage();
  const unload = () => window.dispatchEvent(new Event('beforeunload', { cancelable: true }));
  const reloads = [];
  globalThis.location.reload = () =>
    reloads.push({ hasAsked: !unload(), storedToken: globalThis.sessionStorage.getItem('kontiki.token') });

  // The query gives each test its own instance of the module.
  const { logIn, session, warnBeforeUnload } = await import(`${SESSION}?${encodeURIComponent(t.name)}`);
  const submit = async (token, answer) => {
    const before = credentials.token;
    const done = logIn(token);
    const call = await next();
    assert.equal(call.headers.get('Authorization'), `Bearer ${token}`);
    assert.equal(credentials.token, before, 'other requests must not carry an unchecked token');
    call.answer(answer);
    await done;
  };
  await submit('alice-1', answerFor('alice'));
  warnBeforeUnload(() => true);

  const onRejected = t.mock.method(credentials, 'onRejected');
  const refused = assert.rejects(request('/api'), { code: 401 });
  (await next()).answer({}, 401);
  (await next()).answer(answerFor(null));
  await Promise.all([refused, onRejected.mock.calls[0].result]);
  assert.equal(session.user, null);
  return { session, submit, reloads, unload };
}

test('the same user keeps the page', async (t) => {
  const { session, submit, reloads, unload } = await expiredTab(t);
  await submit('wrong', answerFor(null));
  assert.match(session.error, /did not accept/);
  await submit('alice-2', answerFor('alice'));
  assert.deepEqual([session.user.name, credentials.token, reloads], ['alice', 'alice-2', []]);
  assert.equal(unload(), false, 'the browser still asks before the work is lost');
});

for (const [who, answer] of [
  ['another user', answerFor('bob')],
  ['a namesake in another cluster', answerFor('alice', 'https://other.example')],
]) {
  test(`${who} gets a new page, and cannot refuse it`, async (t) => {
    const { session, submit, reloads } = await expiredTab(t);
    await submit('other', answer);
    assert.deepEqual(reloads, [{ hasAsked: false, storedToken: 'other' }]);
    assert.deepEqual([session.user, session.error, credentials.token], [null, '', '']);
  });
}

test('a drain continues after its token has been refused', async (t) => {
  const next = fakeServer();
  credentials.onRejected = () => {};
  const metadata = { uid: 'a', namespace: 'shop', name: 'web' };
  const drain = new Drain('n1', new Set(['a']));
  t.after(() => drain.stop());
  (await next()).answer({});
  (await next()).answer({ items: [{ metadata, spec: {} }] });
  for (const path of [/eviction$/, /pods\?/]) {
    const call = await next();
    assert.match(call.url, path);
    call.answer({}, 401);
  }
  const retry = await next();
  assert.match(retry.url, /eviction$/);
  assert.equal(drain.state, 'running');
  retry.answer({});
});
