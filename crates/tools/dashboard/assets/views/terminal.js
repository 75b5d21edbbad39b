// A terminal in one of a pod's containers.

import { ExecSession } from '../client/exec.js';
import { live } from '../client/live.js';
import { objectPath } from '../client/objects.js';
import { may } from '../client/rights.js';
import { h } from '../lib/dom.js';
import { use } from '../lib/pool.js';
import { href, param, setParams } from '../lib/router.js';
import { PODS } from '../model/pods.js';
import { onSubmit, select } from '../ui/controls.js';
import { podHref } from '../ui/links.js';
import { badge, empty, forbidden, linkButton, loading, missing, note } from '../ui/parts.js';
import { terminal } from '../ui/terminal.js';

/** @import {Pod} from '../model/pods.js' */

/** The best shell that the image has. */
const SHELL = ['sh', '-c', 'export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh'];
/** A session outlasts a look at other views for this long. */
const LINGER_MS = 300_000;

/**
 * The sessions of this tab, by pod and container. The command is not part of the address, so that no link can run one.
 * @type {Map<string, {command: string, number: number}>}
 */
const started = new Map();

/**
 * A WebSocket needs both verbs.
 * @param {Pod} pod
 */
function mayExec({ namespace, name }) {
  const object = { name, subresource: 'exec' };
  const [mayGet, mayCreate] = ['get', 'create'].map((verb) => may(verb, PODS, namespace, object));
  return mayGet && mayCreate;
}

/**
 * A link to a terminal in the first of these pods that has a running container.
 * @param {Pod[]} pods
 */
export function terminalButton(pods) {
  const pod = pods.find(({ containers }) => containers.some((container) => container.isRunning));
  return pod && mayExec(pod) && linkButton('terminal', 'Terminal', href(['pods', pod.namespace, pod.name, 'terminal']));
}

/**
 * @param {string} namespace
 * @param {string} name
 * @returns {import('../ui/shell.js').Page}
 */
export function terminalPage(namespace, name) {
  const all = live(PODS, namespace);
  const pod = all.items.find((it) => it.name === name);
  if (!pod) return { title: name, body: missing(all, 'pod') };

  const page = {
    title: name,
    subtitle: [`Terminal in ${namespace} · `, h('a.terminal-pod', { href: podHref(pod) }, 'Show the pod')],
  };
  const isAllowed = mayExec(pod);
  if (!isAllowed) return { ...page, body: h('div.card', isAllowed === false ? forbidden('terminals') : loading()) };

  const keyOf = (/** @type {string} */ container) => `${pod.uid} ${container}`;
  // A session stays on the page when its container exits, because its last lines may say why.
  const usable = pod.containers.filter((it) => it.isRunning || started.has(keyOf(it.name)));
  const container = usable.find((it) => it.name === param('container')) ?? defaultContainer(usable, keyOf);
  if (!container) return { ...page, body: h('div.card', empty('terminal', 'No container of this pod is running')) };

  const key = keyOf(container.name);
  const { command, number } = started.get(key) ?? { command: '', number: 0 };
  started.set(key, { command, number });
  const open = () => {
    // A command runs once. A visit after its session has expired gets a shell.
    started.set(key, { command: '', number });
    return new ExecSession(objectPath(PODS, pod), container.name, command ? splitWords(command) : SHELL);
  };
  const session = use(`exec ${key} ${number}`, open, LINGER_MS);
  const restart = (/** @type {FormData} */ data) => {
    session.close();
    started.set(key, { command: String(data.get('command')).trim(), number: number + 1 });
  };
  const toolbar = h(
    'form.toolbar.terminal-toolbar',
    { key, onsubmit: onSubmit(restart) },
    usable.length > 1 &&
      select(
        'Container',
        container.name,
        usable.map((it) => [it.name, it.name]),
        (value) => setParams({ container: value }),
      ),
    h('input', {
      name: 'command',
      'aria-label': 'Command',
      placeholder: 'Command',
      autocapitalize: 'off',
      spellcheck: 'false',
    }),
    h('button.button', { class: session.ending ? 'primary' : '' }, 'New session'),
    h('span.muted.terminal-hint', 'Shift+Tab leaves the terminal'),
  );
  const { ending, warning } = session;
  return {
    ...page,
    badge: badge(stateOf(session)),
    body: [
      toolbar,
      ending && h('div', { role: 'status' }, note(ending.tone, ending.text)),
      warning && h('div', { role: 'alert' }, note('warn', warning)),
      terminal(session),
    ],
  };
}

/**
 * The container that has a session, so that the terminal does not move when another one starts; otherwise the first.
 * @param {Pod['containers']} usable
 * @param {(container: string) => string} keyOf
 */
function defaultContainer(usable, keyOf) {
  return usable.find((it) => started.has(keyOf(it.name))) ?? usable.at(0);
}

/**
 * @param {ExecSession} session
 * @returns {{status: string, tone: import('../model/objects.js').Tone}}
 */
function stateOf({ isOpen, ending }) {
  if (ending) return { status: 'Ended', tone: ending.tone };
  return isOpen ? { status: 'Connected', tone: 'ok' } : { status: 'Connecting', tone: 'busy' };
}

/**
 * Splits a command at spaces outside of quotes. The image may have no shell to do that.
 * @param {string} command
 */
export function splitWords(command) {
  const words = command.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return words.map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, '$1$2'));
}
