// What the page shows until somebody is logged in.

import { logIn, session } from '../client/session.js';
import { h } from '../lib/dom.js';
import { onSubmit } from './controls.js';
import { failure, loading } from './parts.js';

export function loginPage() {
  if (!session.login && !session.error) return false;
  return h(
    'main.login',
    h('div.card', h('img', { src: 'icon.svg', alt: '', width: 44, height: 44 }), content(), failure(session.error)),
  );
}

function content() {
  if (!session.login) return [h('h1', 'Waiting for the cluster'), loading()];
  if (session.login === 'link') {
    return [
      h('h1', 'Log in to Kontiki'),
      h('p.muted', 'Open the newest link that ', h('code', 'kontiki dashboard'), ' printed. Each link works once.'),
    ];
  }
  const onsubmit = onSubmit((data) => logIn(String(data.get('token')).trim()));
  return [
    h('h1', 'Log in to Kontiki'),
    h(
      'p.muted',
      'Run ',
      h('code', 'kontiki dashboard'),
      ', or paste a token from ',
      h('code', 'kubectl create token NAME'),
      '.',
    ),
    h(
      'form.stack',
      { onsubmit },
      h(
        'label.field',
        'Bearer token',
        h('input', { type: 'password', name: 'token', required: true, autofocus: true, autocomplete: 'off' }),
      ),
      h('button.button.primary', 'Log in'),
    ),
  ];
}
