// The entry point: authenticates the user, then shows the frame and the page for the current URL.

import { connection, hasToken, json, startHeartbeat, onUnauthorized, useToken } from './api.js';
import { put } from './dom.js';
import { Frame, savedNamespace, saveNamespace } from './frame.js';
import { discover, clearPermissions, permissions, findKind } from './kinds.js';
import { finishSignOn } from './oidc.js';
import { signIn } from './sign_in.js';

/**
 * Takes the token, page and namespace from a link of `mesh ui` or of another node's dashboard, and removes them from the
 * address bar. Browsers do not send the fragment to the server.
 */
function takeLink() {
  const [, token] = /^#token=([\w.~+/=-]+)$/.exec(location.hash) ?? [];
  const parameters = new URLSearchParams(location.search);
  if (!token && !parameters.has('namespace')) return;

  if (token) useToken(token);
  if (parameters.has('namespace')) saveNamespace(parameters.get('namespace'));
  const page = token ? parameters.get('page') : location.hash.slice(1);
  history.replaceState(null, '', `${location.pathname}#${page?.startsWith('/') ? page : '/'}`);
}

async function whoAmI() {
  const body = { apiVersion: 'authentication.k8s.io/v1', kind: 'SelfSubjectReview' };
  // The parameter makes the server audit the request as a sign-in.
  const pending = json('/apis/authentication.k8s.io/v1/selfsubjectreviews?dashboardSignIn=true', { method: 'POST', body });
  // Anonymous users cannot create a SelfSubjectReview, so a 403 without a token means "not signed in".
  const review = await pending.catch((error) => (error.code === 403 && !hasToken() ? null : Promise.reject(error)));
  if (!review) return null;
  const user = review.status.userInfo;
  return user.username === 'system:anonymous' ? null : user;
}

/** Returns the initial namespace. A user who cannot list all pods starts in the ServiceAccount's namespace, or in `default`. */
async function initialNamespace({ username }) {
  const saved = savedNamespace();
  if (saved || (await permissions())('list', findKind('core', 'pods'))) return saved;
  return /^system:serviceaccount:([^:]+):/.exec(username)?.[1] || 'default';
}

let frame = null;

function leave(why) {
  useToken(null);
  clearPermissions();
  frame?.close();
  frame = null;
  signIn(document.body, { why, enter: begin });
}

/** Shows the dashboard if the server recognizes the user. Returns whether it did, and throws if the request fails. */
async function begin() {
  clearPermissions();
  // A token is probably valid, so load discovery and permissions in parallel with the check.
  const early = hasToken() && Promise.all([discover(), permissions()]);
  if (early) early.catch(() => {});
  const user = await whoAmI();
  if (!user) return false;
  await (early || discover());
  frame?.close();
  put(document.body);
  frame = new Frame(user, await initialNamespace(user), leave);
  return true;
}

async function start() {
  sessionStorage.removeItem('mesh.tries');
  takeLink();
  let signedOn = null;
  try {
    signedOn = await finishSignOn();
  } catch (error) {
    return signIn(document.body, { why: error.message, enter: begin });
  }
  if (signedOn) useToken(signedOn);
  try {
    if (await begin()) return;
    signIn(document.body, { enter: begin });
  } catch (error) {
    if (error.code === 401 || error.code === 403) {
      useToken(null);
      const why = signedOn && 'The cluster rejected the identity provider’s token. An administrator can find the reason with a TokenReview.';
      signIn(document.body, { why, enter: begin });
      return;
    }
    signIn(document.body, { why: `${error.message}; trying again.`, enter: begin });
    connection.addEventListener('change', () => connection.lost || frame || start(), { once: true });
  }
}

onUnauthorized(() => frame && leave('Your credentials are no longer valid. Sign in again to return to this page.'));
window.addEventListener('hashchange', () => location.hash.startsWith('#token=') && (takeLink(), start()));
startHeartbeat();
start();
