// Watches and logs resume after the interruptions that a real cluster does not produce on demand.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Collection } from '../../../crates/tools/dashboard/assets/client/collection.js';
import { LogStream } from '../../../crates/tools/dashboard/assets/client/log-stream.js';
import { LogFeed } from '../../../crates/tools/dashboard/assets/model/log-feed.js';
import { fakeServer } from '../support/fake-server.mjs';

const object = (name, resourceVersion) => ({ metadata: { uid: name, name, namespace: '', resourceVersion } });
const list = (names, metadata) => ({ items: names.map((name) => object(name)), metadata });
const event = (type, object) => JSON.stringify({ type, object });

function watch(t) {
  const next = fakeServer();
  const collection = new Collection({
    path: '/things',
    fieldSelector: '',
    mayWatch: true,
    read: ({ metadata }) => metadata,
  });
  t.after(() => collection.close());
  return { next, collection, names: () => collection.items('').map(({ name }) => name) };
}

test('a watch resumes from its last event or bookmark', async (t) => {
  const { next, names } = watch(t);
  (await next()).answer(list(['b', 'c'], { resourceVersion: '5' }));
  const socket = await next();
  assert.equal(socket.query.resourceVersion, '5');
  socket.accept(
    event('ADDED', object('a', '6')),
    event('DELETED', object('c', '7')),
    event('BOOKMARK', object('', '9')),
  );
  socket.close();
  assert.equal((await next()).query.resourceVersion, '9');
  assert.deepEqual(names(), ['a', 'b']);
});

test('after an expired revision, the old items stay until the new list is complete', async (t) => {
  const { next, names } = watch(t);
  (await next()).answer(list(['a', 'z'], { resourceVersion: '5' }));
  const socket = await next();
  socket.accept(event('ERROR', { code: 410 }));
  socket.close();
  (await next()).answer(list(['b'], { continue: 'more' }));
  const second = await next();
  assert.equal(second.query.continue, 'more');
  assert.deepEqual(names(), ['a', 'z']);
  second.answer(list(['z'], { resourceVersion: '20' }));
  assert.equal((await next()).query.resourceVersion, '20');
  assert.deepEqual(names(), ['b', 'z']);
});

test('refused watches count as offline, until a list tells the reason', async (t) => {
  const { next, collection } = watch(t);
  (await next()).answer(list(['a'], { resourceVersion: '5' }));
  for (let refusals = 0; refusals < 3; refusals++) (await next()).close();
  const request = await next();
  assert.ok(collection.isOffline);
  request.answer({ message: 'no longer allowed' }, 403);
  while (!collection.error) await new Promise(setImmediate);
  assert.equal(collection.error.message, 'no longer allowed');
});

test('a log resumes without losing or repeating lines', async (t) => {
  const next = fakeServer();
  const lines = [];
  const stream = new LogStream('/log', { container: 'main' }, ({ text }) => lines.push(text));
  t.after(() => stream.close());
  const bytes = Buffer.from(
    '2026-01-01T00:00:01.1Z één\n2026-01-01T00:00:01.25Z two\r\n2026-01-01T00:00:01.25Z three\n',
  );

  // The first chunk ends inside a character, and the connection inside the third line.
  const first = await next();
  first.accept(bytes.subarray(0, 24), bytes.subarray(24, -3));
  first.close();
  const second = await next();
  assert.equal(second.query.sinceTime, '2026-01-01T00:00:01Z');
  second.accept(bytes, Buffer.from(`2026-01-01T00:00:02Z ${'x'.repeat(100_000)}\n`));
  assert.deepEqual(lines, ['één', 'two', 'three', `${'x'.repeat(16_384)} …`]);
});

test('a restart that the page notices late repeats no lines', async (t) => {
  const next = fakeServer();
  const feed = new LogFeed(false);
  t.after(() => feed.close());
  const pod = { uid: 'u', namespace: 'default', name: 'web' };
  const follow = (run) => feed.follow([{ pod, container: { name: 'main', run, isRunning: true } }]);
  const line = (second, text) => Buffer.from(`2026-01-01T00:00:0${second}Z ${text}\n`);

  follow('first');
  const first = await next();
  first.accept(line(1, 'old'));
  first.close();
  // A hidden tab does not draw, so the stream of the first run reconnects, and gets the second.
  (await next()).accept(line(2, 'new'));
  follow('second');
  (await next()).accept(line(2, 'new'), line(3, 'newer'));
  const texts = feed.entries().map(({ text }) => text);
  assert.deepEqual(texts, ['old', 'new', 'newer']);
});
