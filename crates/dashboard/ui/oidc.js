// @ts-check
// Single sign-on: the OAuth authorization code flow with PKCE. The server redeems the code.

import { json } from './api.js';

const PATH = '/ui/oidc';
const PENDING_KEY = 'mesh.signOn';

/** @param {Uint8Array} bytes */
const base64url = (bytes) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');

const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

const redirectUri = () => `${location.origin}/ui/`;

/**
 * Returns a function that sends the browser to the identity provider, or null if single sign-on is not set up.
 * @returns {Promise<(() => Promise<void>) | null>}
 */
export async function signOnAction() {
  const { authorizationEndpoint, clientId, scope } = await json(PATH);
  if (!authorizationEndpoint) return null;
  return async () => {
    const [state, verifier] = [random(), random()];
    sessionStorage.setItem(PENDING_KEY, JSON.stringify({ state, verifier, page: location.hash }));
    const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(verifier));
    const url = new URL(authorizationEndpoint);
    const parameters = {
      response_type: 'code',
      client_id: clientId,
      redirect_uri: redirectUri(),
      scope,
      state,
      code_challenge: base64url(new Uint8Array(digest)),
      code_challenge_method: 'S256',
    };
    for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
    location.assign(url);
  };
}

/**
 * Completes a sign-on if the provider has just redirected here. Returns the token, or null on any other visit.
 * @returns {Promise<string | null>}
 */
export async function finishSignOn() {
  const query = new URLSearchParams(location.search);
  if (!query.has('state')) return null;
  const pending = JSON.parse(sessionStorage.getItem(PENDING_KEY) || '{}');
  sessionStorage.removeItem(PENDING_KEY);
  history.replaceState(null, '', `${location.pathname}${pending.page || '#/'}`);
  // Otherwise a link could sign the user in as someone else.
  if (query.get('state') !== pending.state) throw new Error('This sign-in was not started in this tab. Try again.');
  if (query.has('error')) throw new Error(`The identity provider denied the sign-in: ${query.get('error_description') || query.get('error')}`);
  const body = { code: query.get('code'), code_verifier: pending.verifier, redirect_uri: redirectUri() };
  return (await json(PATH, { method: 'POST', body })).token;
}
