// Kind-specific sections of an object's page: the pods of a workload, Service or node, and the data of a ConfigMap or Secret.

import { pathOf } from './api.js';
import { button, h, put, state } from './dom.js';
import { href, findKind } from './kinds.js';
import { Live } from './live.js';
import { meter } from './overview.js';
import { ago, amount, bytes, compare, condition, cores, count, level } from './format.js';
import { dump } from './yaml.js';

/** Maximum number of pods listed on another object's page. */
const MAX_LISTED = 100;

/** Formats a label selector for a request, such as `app=web,tier in (a,b)`. */
export function selectorText(selector) {
  const { matchLabels = {}, matchExpressions = [] } = selector || {};
  const operators = { In: 'in', NotIn: 'notin' };
  const one = ({ key, operator, values = [] }) =>
    operator === 'Exists' ? key : operator === 'DoesNotExist' ? `!${key}` : `${key} ${operators[operator]} (${values.join()})`;
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...matchExpressions.map(one)].join();
}

function podsOf({ kind, object, name }) {
  if (kind.kind === 'Node') return { fieldSelector: `spec.nodeName=${name}` };
  const { selector } = object.spec || {};
  const own =
    selector?.matchLabels || selector?.matchExpressions ? selector : kind.kind === 'Service' && selector ? { matchLabels: selector } : null;
  return own && selectorText(own) ? { labelSelector: selectorText(own) } : null;
}

/** Renders the kind-specific section, or returns `null` if the kind has none. */
export function details(it) {
  const select = podsOf(it);
  if (select) return podList(it, select);
  if (it.kind.kind === 'ConfigMap' || it.kind.kind === 'Secret') return data(it);
  return it.kind.kind === 'Pod' || it.kind.resource === 'events' ? null : content(it);
}

/** Renders the top-level fields of a kind that has no dedicated section. */
function content(it) {
  const section = h('section');
  const draw = () => {
    const { apiVersion, kind, metadata, status, ...rest } = it.object;
    put(
      section,
      h(
        'dl.data',
        Object.entries(rest).map(([name, value]) => [h('dt', name), h('dd', h('pre', dump(value)))]),
      ),
    );
  };
  it.listeners.add(draw);
  draw();
  return section;
}

/** Renders a live table of the pods that match `select`. */
export function podList({ namespace, object, signal }, select) {
  const section = h('section', h('h2', 'Pods'), h('p.quiet', 'Loading…'));
  const own = findKind('core', 'pods');
  const node = object.kind === 'Node';
  const draw = (live) => {
    if (live.phase === 'denied') return put(section, h('h2', 'Pods'), h('p.quiet', 'You do not have permission to list pods.'));
    const all = [...live.items.values()].sort((a, b) => compare(a.object.metadata.name, b.object.metadata.name));
    const at = (name) => live.columns.findIndex((column) => column.name === name);
    const rows = all.slice(0, MAX_LISTED).map((row) => {
      const { name, namespace: space, creationTimestamp } = row.object.metadata;
      const status = row.cells[at('Status')];
      // The cells of a pod on a dead node do not change, but its condition does.
      const isUnready = status === 'Running' && condition(row.object, 'Ready')?.status !== 'True';
      const where = row.cells[at('Node')];
      return h(
        'tr',
        h('th', { scope: 'row' }, h('a', { href: href(own, space, name) }, name)),
        node && h('td', space),
        h('td', isUnready ? state('wait', 'Running, not ready') : state(level(status), status)),
        h('td.number', row.cells[at('Ready')]),
        h('td.number', row.cells[at('Restarts')]),
        !node && h('td', where && where !== '<none>' && h('a', { href: href(findKind('core', 'nodes'), '', where) }, where)),
        h('td.number', row.cells[at('IP')]),
        h('td.number.end', ago(creationTimestamp)),
      );
    });
    const heads = ['Name', ...(node ? ['Namespace'] : []), 'State', 'Ready', 'Restarts', ...(node ? [] : ['Node']), 'IP', 'Age'];
    return put(
      section,
      h('h2', 'Pods', h('span.count', all.length > MAX_LISTED ? `${MAX_LISTED} of ${all.length}` : all.length)),
      all.length
        ? h(
            'div.scrolls',
            h(
              'table',
              h(
                'thead',
                h(
                  'tr',
                  heads.map((text) => h(`th${text === 'Age' ? '.end' : ''}`, { scope: 'col' }, text)),
                ),
              ),
              h('tbody', rows),
            ),
          )
        : h('p.quiet', live.phase === 'loading' ? 'Loading…' : 'None.'),
    );
  };
  new Live(pathOf(own, node ? '' : namespace), { select: { ...select, includeObject: 'Object' }, signal, changed: draw });
  return node ? [requested(object, select, signal), section] : section;
}

/** Renders the resource requests of a node's pods against its allocatable resources. */
function requested(node, select, signal) {
  const section = h('section');
  const draw = (live) => {
    if (live.phase === 'denied') return;
    const running = [...live.items.values()].filter((pod) => !['Succeeded', 'Failed'].includes(pod.status?.phase));
    const sum = (name) =>
      running.reduce((all, pod) => all + pod.spec.containers.reduce((own, one) => own + amount(one.resources?.requests?.[name]), 0), 0);
    const [cpu, memory] = [amount(node.status.allocatable?.cpu), amount(node.status.allocatable?.memory)];
    put(
      section,
      h('h2', 'Requested'),
      h(
        'dl.facts',
        h('dt', 'CPU'),
        h('dd', meter(sum('cpu'), cpu, `${cores(sum('cpu'))} of ${cores(cpu)}`)),
        h('dt', 'Memory'),
        h('dd', meter(sum('memory'), memory, `${bytes(sum('memory'))} of ${bytes(memory)}`)),
        h('dt', 'Pods'),
        h(
          'dd',
          meter(running.length, amount(node.status.allocatable?.pods), `${running.length} of ${node.status.allocatable?.pods ?? '–'}`),
        ),
      ),
    );
  };
  new Live(pathOf(findKind('core', 'pods')), { table: false, select, signal, changed: draw });
  return section;
}

const decoded = (text) => {
  const raw = Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  try {
    return new TextDecoder('utf-8', { fatal: true }).decode(raw);
  } catch {
    return `(${count(raw.length, 'byte')} of binary data)`;
  }
};

/** Renders keys and values. A Secret's values are hidden until the user reveals them. */
function data(it) {
  const section = h('section');
  const secret = it.kind.kind === 'Secret';
  const open = new Set();
  const draw = () => {
    const entries = Object.entries(it.object.data || {}).sort(([a], [b]) => compare(a, b));
    const binary = Object.keys(it.object.binaryData || {}).map((key) => [h('dt', key), h('dd.quiet', 'binary')]);
    const value = (key, text) => {
      if (!secret) return h('pre', text);
      const toggle = () => (open.has(key) ? open.delete(key) : open.add(key), draw());
      return [open.has(key) && h('pre', decoded(text)), button(open.has(key) ? 'Hide' : 'Show', toggle)];
    };
    put(
      section,
      h('h2', 'Data'),
      entries.length + binary.length
        ? h(
            'dl.data',
            entries.map(([key, text]) => [h('dt', key), h('dd', value(key, text))]),
            binary,
          )
        : h('p.quiet', 'Empty.'),
    );
  };
  it.listeners.add(draw);
  draw();
  return section;
}
