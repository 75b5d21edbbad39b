// All pods.

import { live } from '../client/live.js';
import { h } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { search } from '../lib/lists.js';
import { param } from '../lib/router.js';
import { isUnwell, PODS } from '../model/pods.js';
import { scope } from '../model/scope.js';
import { searchBox, segments } from '../ui/controls.js';
import { podTable } from '../ui/lists.js';
import { empty, loading, unavailable } from '../ui/parts.js';

/** @returns {import('../ui/shell.js').Page} */
export function podsPage() {
  const all = live(PODS, scope());
  const chosen = param('show') ? all.items.filter(isUnwell) : all.items;
  const shown = search(
    chosen,
    param('q'),
    (pod) => `${pod.namespace}/${pod.name} ${pod.status} ${pod.node} ${pod.address}`,
  );
  const none = all.items.length > 0 ? empty('search', 'No pod matches') : empty('pods', 'No pods yet');
  const isLoading = all.state === 'loading';
  const list = shown.length > 0 ? podTable(shown, { namespace: !scope(), node: true }) : isLoading ? loading() : none;
  return {
    title: 'Pods',
    subtitle:
      (all.state === 'ready' || all.items.length > 0) && count(all.items.length, 'pod') + (isLoading ? ' so far' : ''),
    isScoped: true,
    body: [
      h(
        'div.toolbar',
        searchBox('Filter pods'),
        segments('Show', 'show', [
          ['', 'All'],
          ['unhealthy', 'Not healthy'],
        ]),
      ),
      h('div.card', unavailable(all, 'pods') || list),
    ],
  };
}
