// All events, newest first, with filters.

import { live } from '../client/live.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { param, setParams } from '../lib/router.js';
import { EVENTS, newestFirst, warnings } from '../model/events.js';
import { scope } from '../model/scope.js';
import { searchBox, segments, select } from '../ui/controls.js';
import { eventColumns } from '../ui/lists.js';
import { empty, unavailable } from '../ui/parts.js';
import { pagedTable } from '../ui/table.js';

/** @returns {import('../ui/shell.js').Page} */
export function eventsPage() {
  const all = param('show') ? warnings(scope()) : live(EVENTS, scope());
  const kind = param('kind');
  const chosen = newestFirst(all.items).filter(({ object }) => !kind || object.kind === kind);
  const shown = search(
    chosen,
    param('q'),
    ({ object, reason, message }) => `${object.namespace}/${object.name} ${reason} ${message}`,
  );
  const kinds = [...new Set(all.items.map(({ object }) => object.kind))].filter(Boolean).sort();
  /** @type {import('../ui/controls.js').Choice[]} */
  const choices = kinds.map((it) => [it, it]);
  const none = all.items.length > 0 ? empty('search', 'No event matches') : empty('events', 'No recent events');
  const columns = eventColumns({ namespace: !scope(), object: true });
  return {
    title: 'Events',
    subtitle: all.state === 'ready' && count(shown.length, 'event'),
    isScoped: true,
    body: [
      h(
        'div.toolbar',
        searchBox('Filter events'),
        segments('Show', 'show', [
          ['', 'All'],
          ['warnings', 'Warnings'],
        ]),
        select('Kind', kind, [['', 'All kinds'], ...choices], (kind) => setParams({ kind })),
      ),
      h('div.card', unavailable(all, 'events') || (shown.length > 0 ? pagedTable(columns, shown) : none)),
    ],
  };
}
