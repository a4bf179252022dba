// The pod-specific part of an object's page: its node, addresses, containers and their resource usage.

import { h, state } from './dom.js';
import { href, permissions, findKind } from './kinds.js';
import { containersOf } from './logs.js';
import { sample, usage } from './metrics.js';
import { ago, bytes, cores, level } from './format.js';
import { facts, objectLink, quiet } from './sections.js';

/** Renders where a pod runs. */
export function placement({ spec, status = {} }) {
  const addresses = status.podIPs?.map(({ ip }) => ip).join(', ') || status.podIP;
  const node = spec.nodeName && [objectLink('core', 'nodes', '', spec.nodeName), status.hostIP && quiet(` ${status.hostIP}`)];

  return h('div.placement', facts({ Node: node || quiet('not scheduled'), Address: addresses || quiet('none') }));
}

/** Returns a container's state as `[level, label, detail]`. */
function stateOf(status) {
  if (!status) return ['wait', 'Waiting', ''];
  const { running, terminated, waiting } = status.state || {};
  if (running)
    return [
      status.ready || !('ready' in status) ? 'ok' : 'wait',
      status.ready ? 'Running' : 'Running, not ready',
      `for ${ago(running.startedAt)}`,
    ];
  if (terminated) {
    const word = terminated.reason || 'Terminated';
    return [
      terminated.exitCode ? 'bad' : 'done',
      word,
      terminated.exitCode || terminated.signal ? `exit code ${terminated.exitCode}` : `${ago(terminated.finishedAt)} ago`,
    ];
  }
  const word = waiting?.reason || 'Waiting';
  return [level(word) === 'none' ? 'wait' : level(word), word, waiting?.message || ''];
}

function lastTermination(status) {
  const ended = status?.lastState?.terminated;
  return ended
    ? `last terminated ${ago(ended.finishedAt)} ago: ${ended.reason || 'Terminated'}, exit code ${ended.exitCode}${ended.message ? `, ${ended.message}` : ''}`
    : '';
}

const resources = (container) => {
  const { requests = {}, limits = {} } = container.resources || {};
  const one = (name) => (requests[name] || limits[name] ? `${name} ${requests[name] || '–'} / ${limits[name] || '–'}` : '');
  return ['cpu', 'memory'].map(one).filter(Boolean).join(', ');
};

/** Renders the table of containers. `uses` maps each container's name to its current usage. */
export function containers(pod, uses) {
  const { status = {}, spec, metadata } = pod;
  const statuses = [
    ...(status.containerStatuses || []),
    ...(status.initContainerStatuses || []),
    ...(status.ephemeralContainerStatuses || []),
  ];
  const pods = findKind('core', 'pods');
  const rows = containersOf(pod).map((container) => {
    const own = statuses.find((one) => one.name === container.name);
    const [how, word, more] = stateOf(own);
    const init = (spec.initContainers || []).includes(container);
    const use = uses.get(container.name);
    const link = (tab, text) =>
      h('a', { href: `${href(pods, metadata.namespace, metadata.name, tab)}/${encodeURIComponent(container.name)}` }, text);
    const ports = (container.ports || []).map((port) => `${port.containerPort}/${port.protocol || 'TCP'}`).join(', ');
    return h(
      'tr',
      h('th', { scope: 'row' }, container.name, init && h('span.count', container.restartPolicy === 'Always' ? 'sidecar' : 'init')),
      h('td', state(how, word), more && h('div.quiet.small', more), h('div.quiet.small', lastTermination(own))),
      h('td.number.end', own?.restartCount ?? 0),
      h('td.number.end', use ? cores(use.cpu) : '–'),
      h('td.number.end', use ? bytes(use.memory) : '–'),
      h('td', h('div.image', container.image), h('div.quiet.small', [ports, resources(container)].filter(Boolean).join(' · '))),
      h('td.end', link('logs', 'Logs'), ' ', link('terminal', 'Terminal')),
    );
  });
  const heads = [
    ['Container'],
    ['State'],
    ['Restarts', 'end'],
    ['CPU', 'end'],
    ['Memory', 'end'],
    ['Image, ports, requests / limits'],
    ['', 'end'],
  ];
  return h(
    'div.scrolls',
    h(
      'table',
      h(
        'thead',
        h(
          'tr',
          heads.map(([name, end]) => h(`th${end ? '.end' : ''}`, { scope: 'col' }, name)),
        ),
      ),
      h('tbody', rows),
    ),
  );
}

/** Polls the current usage of a pod's containers, if the user may read it. Calls `onSample` with the map that `containers` takes. */
export async function followUsage({ metadata: { namespace, name } }, onSample, signal) {
  if (!(await permissions(namespace))('get', { group: 'metrics.k8s.io', resource: 'pods' }, { name })) return;
  const call = (found) => onSample(new Map((found?.containers || []).map((one) => [one.name, usage(one.usage)])));
  sample(`namespaces/${namespace}/pods/${name}`, call, signal);
}
