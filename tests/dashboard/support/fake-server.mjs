// Stands in for the browser's network in unit tests. A test takes each request and socket as it comes, and answers it.

import { EventEmitter, on } from 'node:events';

export function fakeServer() {
  const emitter = new EventEmitter();
  const calls = on(emitter, 'call');
  globalThis.location = { origin: 'http://localhost' };
  globalThis.requestAnimationFrame = () => {};
  globalThis.fetch = (url, { headers }) =>
    new Promise((resolve) => {
      const answer = (body, status = 200) => resolve(new Response(JSON.stringify(body), { status }));
      emitter.emit('call', { url, query: queryOf(url), headers, answer });
    });
  globalThis.WebSocket = class {
    constructor(url) {
      const accept = (...messages) => {
        this.onopen();
        for (const data of messages) this.onmessage({ data });
      };
      setImmediate(() => emitter.emit('call', { query: queryOf(url), accept, close: () => this.onclose() }));
    }

    close() {}
  };
  return async () => (await calls.next()).value[0];
}

function queryOf(url) {
  return Object.fromEntries(new URL(url, 'http://localhost').searchParams);
}
