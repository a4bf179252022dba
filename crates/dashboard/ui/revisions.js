// A Deployment's revision history, and rollback as in `kubectl rollout undo`.

import { pathOf, request } from './api.js';
import { confirmAction } from './dialog.js';
import { diff } from './diff.js';
import { button, h, put, state } from './dom.js';
import { permissions, findKind } from './kinds.js';
import { Live } from './live.js';
import { selectorText } from './parts.js';
import { ago } from './format.js';
import { dump } from './yaml.js';

const REVISION = 'deployment.kubernetes.io/revision';
const CAUSE = 'kubernetes.io/change-cause';
const HASH = 'pod-template-hash';

/** Annotations that a rollback keeps from the Deployment instead of copying them from the ReplicaSet. */
const PRESERVED = [
  'kubectl.kubernetes.io/last-applied-configuration',
  REVISION,
  'deployment.kubernetes.io/revision-history',
  'deployment.kubernetes.io/desired-replicas',
  'deployment.kubernetes.io/max-replicas',
  'deprecated.deployment.rollback.to',
];

const pick = (annotations, preserved) =>
  Object.fromEntries(Object.entries(annotations || {}).filter(([name]) => PRESERVED.includes(name) === preserved));

/** Returns the pod template that a ReplicaSet was created from. */
function template(set) {
  const copy = structuredClone(set.spec.template);
  delete copy.metadata?.labels?.[HASH];
  delete copy.metadata?.creationTimestamp;
  return copy;
}

function undo({ kind, object }, set) {
  const { namespace, name, annotations } = object.metadata;
  const number = set.metadata.annotations[REVISION];
  const now = structuredClone(object.spec.template);
  delete now.metadata?.creationTimestamp;
  const body = [
    // Fail instead of overwriting a concurrent change to the template.
    { op: 'test', path: '/spec/template', value: object.spec.template },
    { op: 'replace', path: '/spec/template', value: template(set) },
    { op: 'replace', path: '/metadata/annotations', value: { ...pick(annotations, true), ...pick(set.metadata.annotations, false) } },
  ];
  confirmAction(`Roll ${name} back to revision ${number}?`, {
    fields: [diff(dump(now), dump(template(set))) || h('p.quiet', 'The pod template is identical.')],
    verb: 'Roll back',
    run: () => request(pathOf(kind, namespace, name), { method: 'PATCH', type: 'application/json-patch+json', body }),
    done: `Rolling ${name} back to revision ${number}.`,
  });
}

export function revisions(it) {
  const { object, namespace, signal, kind } = it;
  const section = h('div.scrolls', h('p.quiet', 'Loading…'));
  let allowed = () => true;
  const changed = (live) => {
    if (live.phase === 'denied') return put(section, h('p.quiet', live.error.message));
    const own = [...live.items.values()].filter((set) => set.metadata.ownerReferences?.some((owner) => owner.uid === object.metadata.uid));
    const newest = it.object.metadata.annotations?.[REVISION];
    const why = allowed('patch', kind, { name: object.metadata.name })
      ? null
      : `You do not have permission to patch deployments in ${namespace}`;
    const rows = own
      .sort((a, b) => b.metadata.annotations?.[REVISION] - a.metadata.annotations?.[REVISION])
      .map((set) => {
        const number = set.metadata.annotations?.[REVISION];
        return h(
          'tr',
          h('th.number', { scope: 'row' }, number),
          h('td', number === newest ? state('ok', 'current') : ''),
          h(
            'td',
            set.spec.template.spec.containers.map((container) => h('div', container.image)),
          ),
          h('td.number', `${set.status?.readyReplicas || 0} of ${set.spec.replicas}`),
          h('td', set.metadata.annotations?.[CAUSE]),
          h('td.number.end', ago(set.metadata.creationTimestamp)),
          h('td.end', number !== newest && button('Roll back…', () => undo(it, set), { why })),
        );
      });
    return put(
      section,
      h(
        'table',
        h(
          'thead',
          h(
            'tr',
            ['Revision', '', 'Images', 'Ready', 'Cause', 'Age', ''].map((text) =>
              h(`th${text === 'Age' ? '.end' : ''}`, { scope: 'col' }, text),
            ),
          ),
        ),
        h('tbody', rows),
      ),
    );
  };
  const live = new Live(pathOf(findKind('apps', 'replicasets'), namespace), {
    table: false,
    select: { labelSelector: selectorText(object.spec.selector) },
    signal,
    changed,
  });
  permissions(namespace).then((check) => {
    allowed = check;
    changed(live);
  });
  it.listeners.add(() => changed(live));
  return section;
}
