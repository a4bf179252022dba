// The Kubernetes API client. Every request uses the signed-in user's credentials. Also tracks whether the server is reachable.

import { parse } from './yaml.js';

const TOKEN_KEY = 'mesh.token';

/** Timeouts for the response headers, in milliseconds; a stream may then stay open. Writes get longer because they call webhooks. */
const [READ_TIMEOUT, WRITE_TIMEOUT] = [15000, 60000];

/** How long the server may be idle before it is probed, and how long a probe may take, in milliseconds. */
const IDLE_TIME = 4000;
const PROBE_TIMEOUT = 4000;

/** How often the need for a probe is checked, in milliseconds. */
const HEARTBEAT_INTERVAL = 1000;

/** An error response from the API server. */
export class ApiError extends Error {
  constructor(code, status) {
    // The Prometheus API reports its errors in `error`.
    super(status?.message || status?.error || `the server returned ${code}`);
    Object.assign(this, { code, reason: status?.reason, details: status?.details });
  }
}

/** The server did not respond. */
export class Unreachable extends Error {}

let token = sessionStorage.getItem(TOKEN_KEY);
const unauthorized = new Set();

/** Registers a callback for when the server rejects the credentials. */
export const onUnauthorized = (call) => unauthorized.add(call);
export const hasToken = () => Boolean(token);

/** Returns the token if it is from `mesh ui`. Any other can last for years, and must not enter a URL or the browser's history. */
export const sessionToken = () => (token?.startsWith('mesh-session.') ? token : null);

/** Sets the bearer token. It is kept in session storage, so it is discarded with the tab. */
export function useToken(value) {
  token = value || null;
  if (token) sessionStorage.setItem(TOKEN_KEY, token);
  else sessionStorage.removeItem(TOKEN_KEY);
}

/** Whether the server is reachable. `lost` is the time at which it became unreachable, or `null`. */
export const connection = new (class extends EventTarget {
  lost = null;
  /** Whether a probe has confirmed the loss. One failed request may only have been slow. Each failed probe dispatches `probe`. */
  isDown = false;
  lastResponse = Date.now();

  setReachable(reachable) {
    if (reachable) Object.assign(this, { lastResponse: Date.now(), isDown: false });
    if (reachable === (this.lost === null)) return;
    this.lost = reachable ? null : new Date();
    this.dispatchEvent(new Event('change'));
  }
})();

/** Returns a controller that aborts with `signal` or when the connection is lost. A machine that crashes does not close its streams. */
export function whileConnected(signal) {
  const controller = new AbortController();
  const lost = () => connection.lost && controller.abort();
  const stop = () => controller.abort();
  connection.addEventListener('change', lost);
  signal.addEventListener('abort', stop);
  controller.signal.addEventListener('abort', () => {
    connection.removeEventListener('change', lost);
    signal.removeEventListener('abort', stop);
  });
  return controller;
}

/** Polls the server while there is no other traffic, because a machine that loses power does not close its connections. */
export function startHeartbeat() {
  const beat = async () => {
    if (!document.hidden && (connection.lost || Date.now() - connection.lastResponse >= IDLE_TIME)) {
      await request('/version', { limit: PROBE_TIMEOUT }).catch(() => {
        connection.isDown = Boolean(connection.lost);
        connection.dispatchEvent(new Event('probe'));
      });
    }
    setTimeout(beat, HEARTBEAT_INTERVAL);
  };
  beat();
}

/** Retries a failed GET once, because browsers drop their connections when the local network changes. */
async function fetchWithRetry(path, options) {
  try {
    return await fetch(path, options);
  } catch (error) {
    if (options.method !== 'GET' || options.signal.aborted) throw error;
    return fetch(path, options);
  }
}

/** @typedef {{ method?: string, body?: unknown, type?: string, accept?: string, signal?: AbortSignal, limit?: number }} Options */

/**
 * Sends a request and returns the response. Throws `ApiError` for an error status, and `Unreachable` if there is no response.
 * @param {string} path
 * @param {Options} [options]
 */
export async function request(
  path,
  { method = 'GET', body, type, accept, signal, limit = method === 'GET' ? READ_TIMEOUT : WRITE_TIMEOUT } = {},
) {
  const headers = { Accept: accept || 'application/json' };
  if (token) headers.Authorization = `Bearer ${token}`;
  if (body !== undefined) headers['Content-Type'] = type || 'application/json';
  const deadline = new AbortController();
  const timer = setTimeout(() => deadline.abort(), limit);
  const either = signal ? AbortSignal.any([signal, deadline.signal]) : deadline.signal;
  // With a token, omit the client certificate, which the server would otherwise prefer.
  const credentials = token ? 'omit' : 'same-origin';
  const sent = typeof body === 'string' || body === undefined ? body : JSON.stringify(body);
  let response;
  try {
    response = await fetchWithRetry(path, { method, headers, body: sent, signal: either, credentials, cache: 'no-store' });
  } catch (error) {
    if (signal?.aborted) throw error;
    connection.setReachable(false);
    throw new Unreachable('the server is unreachable');
  } finally {
    clearTimeout(timer);
  }
  connection.setReachable(true);
  if (response.ok) return response;
  // The error body is JSON or YAML, depending on the Accept header.
  const status = await response
    .text()
    .then(parse)
    .catch(() => null);
  if (response.status === 401) unauthorized.forEach((call) => call());
  throw new ApiError(response.status, status);
}

export const json = async (path, options) => (await request(path, options)).json();
export const yaml = async (path, options) => (await request(path, { ...options, accept: 'application/yaml' })).text();

/** The longest wait after a failed poll, in milliseconds. */
const MAX_RETRY_INTERVAL = 30000;

/** Calls `load` every `interval` milliseconds while the tab is visible, until `signal` aborts. Passes its errors to `failed`. */
export async function poll(load, failed, interval, signal) {
  const event = (target, name) => new Promise((resolve) => target.addEventListener(name, resolve, { once: true, signal }));
  while (!signal.aborted) {
    if (document.hidden) await event(document, 'visibilitychange');
    let wait = interval;
    try {
      await load();
    } catch (error) {
      if (signal.aborted) return;
      failed(error);
      wait = error.code ? MAX_RETRY_INTERVAL : Math.min(interval, MAX_RETRY_INTERVAL);
    }
    await new Promise((resolve) => setTimeout(resolve, wait));
  }
}

/** Returns an API path such as `/apis/apps/v1/namespaces/shop/deployments/web/scale`. */
export function pathOf(kind, namespace, name, sub) {
  const parts = kind.group ? ['apis', kind.group, kind.version] : ['api', kind.version];
  if (kind.namespaced && namespace) parts.push('namespaces', namespace);
  parts.push(kind.resource);
  if (name) parts.push(name);
  if (sub) parts.push(sub);
  return `/${parts.map(encodeURIComponent).join('/')}`;
}

/** Returns a query string such as `?a=1&b=2`, omitting empty values. */
export function query(values) {
  const present = Object.entries(values).filter(([, v]) => v !== undefined && v !== null && v !== '' && v !== false);
  return present.length ? `?${new URLSearchParams(present)}` : '';
}

/** Yields batches of lines from a streaming response, without line endings. */
export async function* lines(response, signal) {
  const reader = response.body.getReader();
  const stop = () => reader.cancel().catch(() => {});
  signal?.addEventListener('abort', stop, { once: true });
  const decoder = new TextDecoder();
  let rest = '';
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) break;
      connection.setReachable(true);
      const parts = (rest + decoder.decode(value, { stream: true })).split('\n');
      rest = parts.pop();
      yield parts;
    }
    if (rest) yield [rest];
  } finally {
    signal?.removeEventListener('abort', stop);
    stop();
  }
}

/** Returns the WebSocket subprotocols, including one that carries the token. Browsers cannot set headers on a WebSocket. */
export function protocols(protocol) {
  if (!token) return [protocol];
  const encoded = btoa(token).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
  return [protocol, `base64url.bearer.authorization.k8s.io.${encoded}`];
}
