// Logging in, with a link from `kontiki dashboard` or with a bearer token.

import { closeAll } from '../lib/pool.js';
import { redraw } from '../lib/redraw.js';
import { backoff, sleep } from '../lib/time.js';
import { ApiError, credentials, request } from './http.js';

/** @typedef {{name: string, groups: string[], isAdmin: boolean}} User */

const TOKEN_KEY = 'kontiki.token';

export const session = {
  /**
   * How to log in at this address; empty until the server has answered.
   * @type {'link' | 'token' | ''}
   */
  login: '',
  version: '',
  /** The kubeconfig's context. A replica sends none, so its page is named after its address. */
  cluster: '',
  /** The URL of the API server, if `kontiki dashboard` serves the page. */
  server: '',
  /** The namespace to show if the user may not list across namespaces. */
  namespace: 'default',
  /** @type {User | null} */
  user: null,
  error: '',
};

/** Counts the checks of the session, so that only the newest one takes effect. */
let checks = 0;
/** The server and name of the first user to log in. The page's drafts and drains belong to that user. */
let owner = '';
/** Whether the page is being reloaded, because another user has logged in. */
let isSwitchingUser = false;

export function clusterName() {
  return session.cluster || location.host;
}

/** Whether the API server is reached at a loopback address, as that of `kontiki up` is. */
export function isLocalCluster() {
  const { hostname } = new URL(session.server || location.href);
  return /^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
}

/** Redeems the code in the address, if there is one, and finds out who is logged in. */
export async function startSession() {
  const code = /^#login=(.*)$/.exec(location.hash)?.[1];
  if (code) {
    history.replaceState(null, '', '#/');
    // A link that has been used is refused, but then this browser may hold its token already.
    const answer = await request('api/login', { body: { code } }).catch(() => null);
    // This token only works at this port and until the command ends, so new tabs may share it.
    if (answer) localStorage.setItem(TOKEN_KEY, answer.token);
  }
  await check(sessionStorage.getItem(TOKEN_KEY) ?? localStorage.getItem(TOKEN_KEY) ?? '');
}

/** @param {string} token */
export async function logIn(token) {
  if (!/^[!-~]+$/.test(token)) {
    session.error = 'This is not a token: a token is one word without spaces or accents.';
    return;
  }
  await check(token, () => sessionStorage.setItem(TOKEN_KEY, token));
  if (!session.user && !isSwitchingUser) session.error = 'The cluster did not accept this token. It may have expired.';
}

export function logOut() {
  sessionStorage.removeItem(TOKEN_KEY);
  localStorage.removeItem(TOKEN_KEY);
  location.reload();
}

/**
 * Makes the browser ask before it leaves unfinished work. It does not ask when another user logs in,
 * who could otherwise choose to keep that work.
 * @param {() => boolean} hasUnfinishedWork
 */
export function warnBeforeUnload(hasUnfinishedWork) {
  addEventListener('beforeunload', (event) => {
    if (!isSwitchingUser && hasUnfinishedWork()) event.preventDefault();
  });
}

/**
 * Finds out whose token this is. No other request carries it until then, so that a running drain
 * never continues with another user's rights.
 * @param {string} token
 * @param {() => void} [onAccepted]
 */
async function check(token, onAccepted) {
  const id = ++checks;
  credentials.onRejected = () => {};
  for (let failures = 1; id === checks; failures++) {
    try {
      const answer = await request('api/session', { token });
      if (id !== checks) return;
      if (answer.user) {
        onAccepted?.();
        const identity = JSON.stringify([answer.server, answer.user.name]);
        owner ||= identity;
        isSwitchingUser = identity !== owner;
        if (isSwitchingUser) return reloadForAnotherUser();
        credentials.token = token;
      }
      if (answer.user?.name !== session.user?.name) closeAll();
      Object.assign(session, answer, { error: '' });
      credentials.onRejected = () => check(credentials.token);
      redraw();
      return;
    } catch (error) {
      session.error = ApiError.from(error).message;
      redraw();
      await sleep(backoff(failures));
    }
  }
}

/** Drops all state of the views. The page logs out first, because a reload can be interrupted. */
function reloadForAnotherUser() {
  credentials.token = '';
  Object.assign(session, { user: null, error: '' });
  closeAll();
  redraw();
  location.reload();
}
