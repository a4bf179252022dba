// CPU, memory and network graphs of a node or pod, from the metric history that the nodes store.
// @ts-check

import { json, poll, query } from './api.js';
import { Chart } from './chart.js';
import { button, h, put } from './dom.js';
import { amount, bytes, cores, seconds } from './format.js';
import { permissions } from './kinds.js';
import { QUERY_TIMEOUT } from './metrics.js';

const RANGE_KEY = 'mesh.range';

/** The selectable time ranges. By default, nodes keep 15 days. */
const RANGES = ['15m', '1h', '6h', '24h', '7d', '15d'];

/** How often nodes record a sample, in seconds. */
const SAMPLE_INTERVAL = 30;

/** Maximum number of points in a graph. */
const MAX_POINTS = 240;

/** Returns the steps that cover a range and end now. */
function gridOf(range) {
  const step = Math.max(SAMPLE_INTERVAL, seconds(range) / MAX_POINTS);
  const end = Math.floor(Date.now() / 1000);
  return { start: end - seconds(range), end, step };
}

/** Returns one PromQL query for all graphs, because the API server sends each query to every node. */
function expression(labels, step) {
  const matchers = Object.entries(labels).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
  // A node's pod traffic also passes through these interfaces, and would be counted more than once.
  if (labels.node) matchers.push('interface!~"pod.*|mesh0"');
  const range = (metric, samples) => `${metric}{${matchers.join()}}[${Math.ceil(step + (samples - 1) * SAMPLE_INTERVAL)}s]`;
  // A rate needs two samples. One more tolerates a late sample.
  const rate = (metric) => `sum(rate(${range(metric, 3)}))`;
  const parts = {
    cpu: rate('container_cpu_usage_seconds_total'),
    memory: `max(max_over_time(${range('container_memory_working_set_bytes', 1.5)}))`,
    received: rate('container_network_receive_bytes_total'),
    sent: rate('container_network_transmit_bytes_total'),
  };
  return Object.entries(parts)
    .map(([name, part]) => `label_replace(${part}, "graph", "${name}", "graph", "")`)
    .join(' or ');
}

/** Returns what to plot for a pod. A limit applies to the pod only if it has its own, or if every container has one. */
function podSource({ metadata: { namespace, name }, spec }) {
  const limit = (resource) => {
    const own = spec.resources?.limits?.[resource];
    const running = [...spec.containers, ...(spec.initContainers || []).filter((one) => one.restartPolicy === 'Always')];
    const all = own ? [own] : running.map((container) => container.resources?.limits?.[resource]);
    return all.every(Boolean) ? { label: 'limit', value: all.reduce((sum, one) => sum + amount(one), 0) } : null;
  };
  // The series without a container is the pod's total.
  return { resource: 'pods', labels: { namespace, pod: name, container: '' }, limit, node: spec.nodeName, hasNetwork: !spec.hostNetwork };
}

function nodeSource({ metadata: { name }, status }) {
  const limit = (resource) => ({ label: 'capacity', value: amount(status?.capacity?.[resource]) });
  return { resource: 'nodes', labels: { node: name, id: '/' }, limit, node: name, hasNetwork: true };
}

/** Renders the graphs of a Pod or Node, and keeps them current until `signal` aborts. */
export function usageGraphs({ kind, object, namespace, signal }) {
  const source = kind.kind === 'Pod' ? podSource(object) : nodeSource(object);
  const cpu = new Chart('CPU', cores, source.limit('cpu'));
  const memory = new Chart('Memory', bytes, source.limit('memory'));
  const network = new Chart('Network', (value) => `${bytes(value)}/s`);
  const [choices, notice] = [h('span.choices', { role: 'group', 'aria-label': 'Time range' }), h('p.stale')];
  const charts = h('div.charts', cpu.element, memory.element, source.hasNetwork && network.element);
  const section = h('section.history');

  const load = async (range, current) => {
    const grid = gridOf(range);
    const path = `/mesh/prometheus/api/v1/query_range${query({ query: expression(source.labels, grid.step), ...grid })}`;
    const { data, warnings = [] } = await json(path, { signal: current, limit: QUERY_TIMEOUT });
    const series = (name, label) => {
      const values = data.result.find(({ metric }) => metric.graph === name)?.values || [];
      return { label, points: values.map(([time, value]) => [time, Number(value)]).filter(([, value]) => Number.isFinite(value)) };
    };
    cpu.draw([series('cpu')], grid);
    memory.draw([series('memory')], grid);
    network.draw([series('received', 'in'), series('sent', 'out')], grid);
    charts.hidden = false;
    // Only the object's own node stores its current samples, so warnings about other nodes do not concern it.
    put(notice, warnings.filter((warning) => warning.includes(`"${source.node}"`)).join('; '));
  };

  let polling;
  const choose = (range) => {
    sessionStorage.setItem(RANGE_KEY, range);
    for (const one of choices.children) one.setAttribute('aria-pressed', one.textContent === range);
    polling?.abort();
    polling = new AbortController();
    const current = AbortSignal.any([signal, polling.signal]);
    charts.hidden = !cpu.series.length;
    const failed = (error) => put(notice, `Cannot load the metric history: ${error.message}`);
    poll(() => load(range, current), failed, gridOf(range).step * 1000, current);
  };

  permissions(namespace).then((allowed) => {
    if (!allowed('list', { group: 'metrics.k8s.io', resource: source.resource, namespaced: kind.namespaced }))
      return put(section, h('h2', 'Usage'), h('p.quiet', 'You do not have permission to read metrics.'));
    put(
      choices,
      RANGES.map((range) => button(range, () => choose(range), { kind: 'bare' })),
    );
    put(section, h('h2', 'Usage', choices), notice, charts);
    return choose(RANGES.find((range) => range === sessionStorage.getItem(RANGE_KEY)) || '1h');
  });
  return section;
}
