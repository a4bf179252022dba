// The workloads page: all workloads by namespace, each with its verdict and its pods.

import { pathOf } from './api.js';
import { failingNodeOf, Verdicts, verdictState, verdictText } from './applications.js';
import { throttle, h, put } from './dom.js';
import { Grid } from './grid.js';
import { href, findKind } from './kinds.js';
import { filter, listError } from './lists.js';
import { Live } from './live.js';
import { ago, compare, count, level } from './format.js';

const KINDS = [
  ['apps', 'deployments'],
  ['apps', 'statefulsets'],
  ['apps', 'daemonsets'],
  ['batch', 'cronjobs'],
  ['batch', 'jobs'],
  ['core', 'pods'],
];

/** Maximum number of pod markers per workload. The rest are shown as a count. */
const MAX_MARKERS = 24;

const ownerOf = (row) => row.object.metadata.ownerReferences?.find((one) => one.controller);

const cell = (live, row, name) => row.cells[live.columns.findIndex((column) => column.name === name)];

/** Returns the top-level owner of a pod, as `Kind/name`. */
function root(row, jobs) {
  const owner = ownerOf(row);
  if (!owner) return null;
  const { namespace, labels = {} } = row.object.metadata;
  const hash = labels['pod-template-hash'];
  // A ReplicaSet is named after its Deployment and the hash of the template.
  if (owner.kind === 'ReplicaSet' && hash && owner.name.endsWith(`-${hash}`)) return `Deployment/${owner.name.slice(0, -hash.length - 1)}`;
  if (owner.kind === 'Job') return jobs.get(`${namespace}/${owner.name}`) || `Job/${owner.name}`;
  return `${owner.kind}/${owner.name}`;
}

/** Returns what `kubectl get` says about a workload. It is shown without a status mark, because it is no verdict. */
function reported({ live, row, kind }) {
  const get = (name) => cell(live, row, name);
  if (kind.kind === 'DaemonSet') return `${get('Ready')}/${get('Desired')} ready`;
  if (kind.kind === 'CronJob') return String(get('Suspend')).toLowerCase() === 'true' ? 'suspended' : get('Schedule');
  if (kind.kind === 'Job') return `${get('Completions')} ${get('Status') || ''}`;
  return kind.kind === 'Pod' ? get('Status') : `${get('Ready')} ready`;
}

/** Renders the verdict. For a workload that is idle or has none, its schedule or result says more. */
const health = (row) => (row.verdict && row.verdict.state !== 'idle' ? verdictState(row.verdict) : h('span.quiet', reported(row)));

function podMark(pods, row, verdict) {
  const { namespace, name } = row.object.metadata;
  // A pod on a dead node still claims to be running.
  const word = failingNodeOf(verdict) === cell(pods, row, 'Node') ? 'its node is failing' : cell(pods, row, 'Status');
  const [ready, total] = String(cell(pods, row, 'Ready')).split('/');
  const how = level(word) === 'ok' && ready !== total ? 'wait' : level(word);
  const text = `${name}: ${word}, ${ready} of ${total} containers ready`;
  return h(`a.mark.${how}`, { href: href(findKind('core', 'pods'), namespace, name), title: text, 'aria-label': text, tabindex: '-1' });
}

/** Returns the row of one workload. The cached row is reused until the workload, its verdict or one of its pods changes. */
function line(cache, { live, row, kind, pods, ownPods, verdict }) {
  const { uid, namespace, name } = row.object.metadata;
  const versions = [row, ...ownPods].map((one) => one.object.metadata.resourceVersion).join();
  const was = cache.get(uid);
  if (was?.versions === versions && was.verdict === verdict) return was;
  const images = cell(live, row, 'Images') || '';
  const next = {
    id: uid,
    versions,
    verdict,
    namespace,
    name,
    kind,
    live,
    row,
    pods,
    images,
    ownPods: ownPods.sort((a, b) => compare(a.object.metadata.name, b.object.metadata.name)),
  };
  next.keywords = `${namespace} ${kind.kind} ${ownPods.map((pod) => `${pod.object.metadata.name} ${cell(pods, pod, 'Status')}`).join(' ')}`;
  cache.set(uid, next);
  return next;
}

export function workloads({ signal, namespace }) {
  const grid = new Grid({ label: 'Workloads', signal, href: (row) => row.kind && href(row.kind, row.namespace, row.name) });
  grid.columns = [
    { name: 'Name', text: (row) => row.name },
    { name: 'Kind', text: (row) => row.kind?.kind, narrow: false },
    { name: 'Health', least: 16, text: (row) => verdictText(row.verdict), cell: health },
    {
      name: 'Pods',
      least: 20,
      widest: 60,
      grows: true,
      text: (row) => '●'.repeat(Math.min(MAX_MARKERS, row.ownPods?.length || 0)),
      cell: (row) => [
        row.ownPods.slice(0, MAX_MARKERS).map((pod) => podMark(row.pods, pod, row.verdict)),
        row.ownPods.length > MAX_MARKERS && ` +${row.ownPods.length - MAX_MARKERS}`,
      ],
    },
    { name: 'Cause', grows: true, widest: 60, text: (row) => row.verdict?.cause?.message, narrow: false },
    { name: 'Images', grows: true, widest: 30, text: (row) => row.images, narrow: false },
    { name: 'Age', end: true, text: (row) => row.row && ago(row.row.object.metadata.creationTimestamp) },
  ];
  const note = h('span.count');
  const notice = h('span.stale');
  const lives = new Map();
  const cache = new Map();
  const heads = new Map();
  const draw = throttle(
    () => {
      if (signal.aborted) return;
      const all = lines(lives, cache, verdicts);
      put(note, count(all.length, 'workload'));
      put(notice, verdicts.whyUnknown());
      const allDenied = [...lives.values()].every(({ live }) => live.phase === 'denied');
      const loading = [...lives.values()].some(({ live }) => live.phase === 'loading');
      const first = [...lives.values()][0]?.live;
      grid.set(
        grouped(all, heads),
        allDenied
          ? listError(first.error, { resource: 'workloads', namespaced: true }, namespace)
          : loading
            ? 'Loading…'
            : `No workloads${namespace ? ` in ${namespace}` : ''}.`,
      );
    },
    () => 100,
  );
  const verdicts = new Verdicts(namespace, signal, draw);
  for (const [group, resource] of KINDS) {
    const kind = findKind(group, resource);
    const live = new Live(pathOf(kind, namespace), { signal, changed: draw });
    lives.set(kind.kind, { kind, live });
  }
  return h('div.page.fills', h('header.title', h('h1', 'Workloads')), filter(grid, [note, notice]), grid.element);
}

function lines(lives, cache, verdicts) {
  const pods = lives.get('Pod').live;
  const jobs = new Map();
  for (const row of lives.get('Job').live.items.values()) {
    const owner = ownerOf(row);
    if (owner) jobs.set(`${row.object.metadata.namespace}/${row.object.metadata.name}`, `${owner.kind}/${owner.name}`);
  }
  const owned = new Map();
  for (const pod of pods.items.values()) {
    const owner = `${pod.object.metadata.namespace}/${root(pod, jobs)}`;
    owned.has(owner) ? owned.get(owner).push(pod) : owned.set(owner, [pod]);
  }
  const all = [];
  const add = (kind, live, row, ownPods) => {
    // A pod has a row if its owner's kind is not listed here. The verdict is then the owner's.
    const { metadata } = row.object;
    const owner = kind.kind === 'Pod' && ownerOf(row);
    const verdict = owner ? verdicts.find(owner.kind, { ...metadata, name: owner.name }) : verdicts.find(kind.kind, metadata);
    all.push(line(cache, { live, row, kind, pods, ownPods, verdict }));
  };
  for (const { kind, live } of lives.values()) {
    if (kind.kind === 'Pod') continue;
    for (const row of live.items.values()) {
      const { namespace, name } = row.object.metadata;
      // A CronJob shows the pods of its jobs.
      if (kind.kind === 'Job' && jobs.has(`${namespace}/${name}`)) continue;
      const key = `${namespace}/${kind.kind}/${name}`;
      add(kind, live, row, owned.get(key) || []);
      owned.delete(key);
    }
  }
  // Pods without an owner, or whose owner's kind is not listed here.
  for (const rest of owned.values()) for (const pod of rest) add(lives.get('Pod').kind, pods, pod, [pod]);
  return all;
}

function grouped(all, heads) {
  const namespaces = new Map();
  for (const one of all) namespaces.has(one.namespace) ? namespaces.get(one.namespace).push(one) : namespaces.set(one.namespace, [one]);
  return [...namespaces.keys()].sort(compare).flatMap((name) => {
    const rows = namespaces.get(name).sort((a, b) => compare(a.name, b.name));
    const text = `${name} ${rows.length}`;
    if (heads.get(name)?.text !== text)
      heads.set(name, {
        id: `namespace/${name}`,
        text,
        name: '',
        keywords: rows.map((r) => `${r.name} ${r.keywords}`).join(' '),
        group: [h('strong', name), h('span.count', String(rows.length))],
      });
    return [heads.get(name), ...rows];
  });
}
