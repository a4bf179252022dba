// Resource usage from `metrics.k8s.io`, queries of the metric history, and membership from the API server's own metrics.

import { json, poll, query, request } from './api.js';
import { amount } from './format.js';

const API = '/apis/metrics.k8s.io/v1beta1';

/** The polling interval in milliseconds. Nodes do not sample more often. */
const POLL_INTERVAL = 10000;

/** Slightly more than the server's limit on a query, in milliseconds. */
export const QUERY_TIMEOUT = 65000;

/** Polls a metrics path while the tab is visible, until `signal` aborts. `call` receives `null` on failure. */
export function sample(path, call, signal) {
  const load = async () => call(await json(`${API}/${path}`, { signal }));
  poll(load, () => call(null), POLL_INTERVAL, signal);
}

/** Polls an instant PromQL query. `call` receives `{ samples, notice }`, and `samples` is `null` on failure. */
export function pollQuery(expression, signal, call) {
  const load = async () => {
    const path = `/mesh/prometheus/api/v1/query${query({ query: expression })}`;
    const { data, warnings = [] } = await json(path, { signal, limit: QUERY_TIMEOUT });

    const samples = data.result.map(({ metric, value }) => ({ labels: metric, value: Number(value[1]) }));
    call({ samples, notice: warnings.join('; ') });
  };
  const failed = (error) => {
    const notice = error.code === 403 ? 'You do not have permission to read metrics.' : `Cannot load metrics: ${error.message}`;
    call({ samples: null, notice });
  };

  poll(load, failed, POLL_INTERVAL, signal);
}

export const usage = (use) => ({ cpu: amount(use?.cpu), memory: amount(use?.memory) });

/** Parses the samples of one metric, as `[labels, value]`. */
function family(text, name) {
  const found = [];
  for (const line of text.split('\n')) {
    if (!line.startsWith(`${name}{`)) continue;
    const labels = Object.fromEntries([...line.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map(([, key, value]) => [key, value]));
    found.push([labels, Number(line.slice(line.lastIndexOf(' ')))]);
  }
  return found;
}

/** Returns the serving node's view of the cluster: `{ members: Map(name -> { role, reachable }), leader }`. */
export async function mesh(signal) {
  const text = await (await request('/metrics', { accept: 'text/plain', signal })).text();
  // During an upgrade, a node on 0.1.0 may serve this request, and it only has the old name.
  const samples = [...family(text, 'mesh_member_heard'), ...family(text, 'mesh_member_reachable')];
  const members = new Map(samples.map(([{ member, role }, value]) => [member, { role, reachable: value === 1 }]));
  const [leaderSample] = family(text, 'mesh_consensus_leader');
  return { members, leader: leaderSample?.[0].member };
}
