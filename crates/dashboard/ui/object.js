// The page of one object of any kind: summary, events, YAML and kind-specific tabs.

import { buttons, listLink } from './actions.js';
import { json, pathOf, query } from './api.js';
import { isWorkload, Verdicts, verdictCause, verdictState } from './applications.js';
import { claimSummary } from './claim.js';
import { cronJobSummary } from './cron_job.js';
import { button, chip, throttle, h, put, state, userText } from './dom.js';
import { editor } from './edit.js';
import { events } from './events.js';
import { usageGraphs } from './history.js';
import { ingressSummary } from './ingress.js';
import { byObject, href, permissions, findKind } from './kinds.js';
import { follow, TABLE } from './live.js';
import { deletedPodLog, podLog, workloadLog } from './logs.js';
import { networkPolicySummary } from './network_policy.js';
import { nodeState } from './overview.js';
import { details } from './parts.js';
import { containers, followUsage, placement } from './pod.js';
import { revisions } from './revisions.js';
import { concealed, isSensitive } from './secrets.js';
import { perVersion } from './sections.js';
import { terminal } from './terminal.js';
import { ago, condition, level } from './format.js';

/** Annotations of this length or more are collapsed. */
const LONG_ANNOTATION = 240;

/** Summaries that replace the generic fields and columns, by group and resource. */
const SUMMARIES = {
  '/persistentvolumeclaims': claimSummary,
  'batch/cronjobs': cronJobSummary,
  'networking.k8s.io/ingresses': ingressSummary,
  'networking.k8s.io/networkpolicies': networkPolicySummary,
};

const isPod = (kind) => !kind.group && kind.kind === 'Pod';

/** Each entry is `[name, label, applies to, render]`. The first is the default tab. */
const TABS = [
  ['', 'Summary', () => true, summary],
  ['logs', 'Logs', isWorkload, (it) => (it.kind.kind === 'Pod' ? podLog(it) : workloadLog(it))],
  ['terminal', 'Terminal', (kind) => kind.kind === 'Pod', ({ object, signal, rest }) => terminal({ pod: object, signal, container: rest[0] })],
  ['revisions', 'Revisions', (kind) => kind.kind === 'Deployment', revisions],
  ['events', 'Events', (kind) => kind.resource !== 'events', (it) => h('div.fills', events(it))],
  ['yaml', 'YAML', () => true, yamlOf],
];

export function objectPage({ signal }, kind, namespace, name, tab = '', rest = []) {
  const head = { state: h('span'), verdict: h('span'), cause: h('div'), actions: h('div.actions') };
  const body = h('div.fills');
  const tabs = TABS.filter(([, , applies]) => applies(kind)).map(([id, label]) =>
    h('a', { href: href(kind, namespace, name, id), 'aria-current': id === tab && 'page' }, label),
  );
  const it = { kind, namespace, name, signal, rest, object: null, listeners: new Set() };

  // Replaces the tab's content, and ends the requests of the previous content.
  let content = null;
  const show = (render) => {
    content?.abort();
    content = new AbortController();
    it.signal = AbortSignal.any([signal, content.signal]);
    it.listeners.clear();
    put(body, render(it));
  };

  let showsArchive = false;
  const changed = (object, live) => {
    if (!object && live.phase === 'live' && isPod(kind) && tab === 'logs') {
      put(head.state, state('done', it.object ? 'deleted' : 'deleted or never created'));
      put(head.actions);
      if (!showsArchive) show(deletedPodLog);
      showsArchive = true;
      return;
    }
    if (!object) return showsArchive || absent(it, live, head, body);

    showsArchive = false;
    const first = !it.object || it.object.metadata.uid !== object.metadata.uid;
    const before = it.object;
    it.object = object;
    put(head.state, stateOf(kind, object, live));
    if (first || before?.spec?.suspend !== object.spec?.suspend || before?.spec?.unschedulable !== object.spec?.unschedulable) {
      buttons(it).then((all) => signal.aborted || put(head.actions, all));
    }
    if (first) show((TABS.find(([id, , applies]) => id === tab && applies(kind)) || TABS[0])[3]);
    else it.listeners.forEach((listener) => listener());
  };
  follow(pathOf(kind, namespace), name, { signal, changed, watched: kind.verbs.includes('watch') });
  if (isWorkload(kind)) followVerdict(it, head);
  const breadcrumbs = h(
    'nav.breadcrumbs',
    { 'aria-label': 'Breadcrumbs' },
    listLink(kind),
    kind.namespaced && [h('span', ' / '), h('a', { href: href(findKind('core', 'namespaces'), '', namespace) }, namespace)],
  );
  return h(
    'div.page.fills',
    breadcrumbs,
    h('header.title', h('h1', name), head.verdict, head.state, h('span.space'), head.actions),
    head.cause,
    h('nav.tabs', { 'aria-label': 'Tabs' }, tabs),
    body,
  );
}

function followVerdict({ kind, namespace, name, signal }, head) {
  const verdicts = new Verdicts(namespace, signal, () => {
    const verdict = verdicts.find(kind.kind, { namespace, name });
    put(head.verdict, verdict && verdictState(verdict));
    put(head.cause, verdictCause(verdict));
  });
}

function absent(it, live, head, body) {
  if (live.phase === 'loading') return put(body, h('p.quiet', 'Loading…'));
  if (live.phase === 'stale') return undefined;
  const text =
    live.phase === 'denied'
      ? live.error.message
      : it.object
        ? `${it.name} was deleted.`
        : `${it.kind.kind} ${it.name} was not found${it.namespace ? ` in ${it.namespace}` : ''}.`;
  put(head.state);
  put(head.actions);
  if (it.object && live.phase !== 'denied') return put(head.state, state('bad', 'deleted'));
  const logs = live.phase === 'live' && isPod(it.kind) && h('a', { href: href(it.kind, it.namespace, it.name, 'logs') }, 'Read its retained log');
  return put(body, h('p.empty', text, ' ', logs));
}

/** Renders an object's status in a word or two. */
function stateOf(kind, object, live) {
  if (live.phase === 'stale') return state('wait', 'out of date');
  if (object.metadata.deletionTimestamp) return state('wait', 'Terminating');
  if (kind.kind === 'Node') return nodeState(object);
  const { status = {} } = object;
  if (kind.kind === 'Pod') {
    const waiting = [...(status.initContainerStatuses || []), ...(status.containerStatuses || [])]
      .map((one) => one.state?.waiting?.reason)
      .find((reason) => reason && level(reason) === 'bad');
    const word = waiting || status.reason || status.phase || 'Pending';
    if (word === 'Running' && condition(object, 'Ready')?.status !== 'True') return state('wait', 'Running, not ready');
    return state(level(word), word, status.message);
  }
  if (typeof status.phase === 'string') return state(level(status.phase), status.phase);
  if (object.spec?.replicas !== undefined && kind.subs.includes('scale')) {
    return h('span.quiet', `${status.readyReplicas || 0} of ${object.spec.replicas} ready`);
  }
  const met = (status.conditions || []).find(
    (one) => ['Ready', 'Available', 'Complete', 'Failed', 'Established'].includes(one.type) && one.status === 'True',
  );
  return met ? state(level(met.type), met.type) : null;
}

function yamlOf(it) {
  const container = h('div.fills');
  permissions(it.namespace).then((allowed) => {
    const why = allowed('update', it.kind, { name: it.name })
      ? null
      : `You do not have permission to update ${it.kind.resource}${it.namespace ? ` in ${it.namespace}` : ''}`;
    if (it.signal.aborted) return;

    const open = () => put(container, editor({ ...it, why }));
    if (isSensitive(it.kind, JSON.stringify(it.object.metadata.annotations ?? {}))) {
      put(container, h('p.empty', 'The YAML contains the values of a Secret. ', button('Show YAML', open)));
    } else {
      open();
    }
  });
  return container;
}

function summary(it) {
  const { kind, signal } = it;
  const parts = { metadataSection: h('section'), own: h('div'), cells: h('section') };
  let uses = new Map();
  const draw = throttle(() => {
    if (signal.aborted) return;
    put(parts.metadataSection, metadataSection(kind, it.object));
    if (kind.kind === 'Pod') put(parts.own, placement(it.object), containers(it.object, uses));
  });
  it.listeners.add(draw);
  draw();
  if (kind.kind === 'Pod') followUsage(it.object, (found) => ((uses = found), draw()), signal);
  const charts = !kind.group && ['Pod', 'Node'].includes(kind.kind) && usageGraphs(it);

  const render = SUMMARIES[`${kind.group}/${kind.resource}`];
  const content = render ? perVersion(it, render) : details(it);
  if (!render) cellsOf(it, parts.cells);

  return h('div.summary', parts.own, charts, content, parts.cells, parts.metadataSection, h('h2', 'Latest events'), events(it, 8));
}

/** Renders an annotation. Long ones are usually machine-generated, so they are collapsed. */
function annotation(kind, name, value) {
  if (isSensitive(kind, value)) return h('div.annotation', h('span.key', name), concealed('Show', () => h('span.value', value)));
  if (value.length < LONG_ANNOTATION) return h('div.annotation', h('span.key', name), h('span.value', userText(value)));
  return h('details.annotation', h('summary', h('span.key', name)), value);
}

/** Renders labels, annotations, owners and conditions. */
function metadataSection(kind, object) {
  const { labels = {}, annotations = {}, ownerReferences = [], creationTimestamp, finalizers = [] } = object.metadata;
  const rows = [
    ['Created', [creationTimestamp?.replace('T', ' '), h('span.quiet', ` ${ago(creationTimestamp)} ago`)]],
    [
      'Owned by',
      ownerReferences.map((owner) => {
        const kind = byObject(owner.apiVersion, owner.kind);
        return kind
          ? h('a', { href: href(kind, object.metadata.namespace, owner.name) }, `${owner.kind} ${owner.name}`)
          : `${owner.kind} ${owner.name}`;
      }),
    ],
    ['Labels', Object.entries(labels).map(([name, value]) => chip(name, value))],
    ['Annotations', Object.entries(annotations).map(([name, value]) => annotation(kind, name, value))],
    ['Finalizers', finalizers.map((name) => chip(name))],
  ];
  const all = object.status?.conditions || [];
  const plain = all.every((one) => !one.reason && !one.message);
  if (plain && all.length)
    rows.splice(1, 0, [
      'Conditions',
      all.map((one) => [
        state(
          one.status === 'True' ? 'ok' : 'wait',
          one.status === 'True' ? one.type : `${one.type}: ${one.status}`,
          `since ${one.lastTransitionTime}`,
        ),
        ' ',
      ]),
    ]);
  const conditions = plain
    ? []
    : all.map((one) =>
        h(
          'tr',
          h('th', { scope: 'row' }, one.type),
          h('td', one.status),
          h('td', one.reason),
          h('td.message', one.message),
          h('td.number.end', ago(one.lastTransitionTime)),
        ),
      );
  return [
    h(
      'dl.facts',
      rows.filter(([, value]) => value?.length).map(([name, value]) => [h('dt', name), h('dd', value)]),
    ),
    conditions.length > 0 && [
      h('h2', 'Conditions'),
      h(
        'div.scrolls',
        h(
          'table',
          h(
            'thead',
            h(
              'tr',
              ['Type', 'Status', 'Reason', 'Message', 'Since'].map((name) =>
                h(`th${name === 'Since' ? '.end' : ''}`, { scope: 'col' }, name),
              ),
            ),
          ),
          h('tbody', conditions),
        ),
      ),
    ],
  ];
}

/** Shows the columns of `kubectl get -o wide`, which also work for kinds that the dashboard does not know. */
async function cellsOf({ kind, namespace, name, signal }, container) {
  if (kind.kind === 'Pod' || kind.kind === 'Node') return;
  const table = await json(pathOf(kind, namespace) + query({ fieldSelector: `metadata.name=${name}` }), { accept: TABLE, signal }).catch(
    () => null,
  );
  const cells = table?.rows?.[0]?.cells;
  if (!cells) return;
  const entries = table.columnDefinitions.flatMap((column, at) => {
    const value = cells[at];
    if (['Name', 'Age'].includes(column.name) || value === null || value === '' || value === '<none>') return [];
    return [h('dt', { title: column.description }, column.name), h('dd', userText(value))];
  });
  if (entries.length) put(container, h('dl.facts', entries));
}
