// Actions on an object other than editing its YAML. Each entry of ACTIONS names the permission that it needs.

import { json, pathOf, request } from './api.js';
import { confirmAction } from './dialog.js';
import { button, h } from './dom.js';
import { drain } from './drain.js';
import { href, permissions, findKind, plural } from './kinds.js';

const MERGE = 'application/merge-patch+json';

/** The annotation that `kubectl rollout restart` writes. */
const RESTARTED = 'kubectl.kubernetes.io/restartedAt';

/** Kinds whose deletion also removes much else. The user must type the name to confirm. */
const CONFIRM_BY_NAME = ['Namespace', 'CustomResourceDefinition', 'Node', 'PersistentVolume', 'PersistentVolumeClaim'];

export const patch = (kind, namespace, name, body, sub) =>
  request(pathOf(kind, namespace, name, sub), { method: 'PATCH', type: MERGE, body });

const locationOf = ({ object, kind }) => [kind, object.metadata.namespace, object.metadata.name];

function scale(it) {
  const now = it.object.spec?.replicas ?? 1;
  const number = h('input', { type: 'number', min: 0, max: 10000, value: now, required: true, autofocus: true });
  confirmAction(`Scale ${it.object.metadata.name}`, {
    fields: [h('label', 'Replicas ', number)],
    verb: 'Scale',
    run: async () => {
      const replicas = Number(number.value);
      await patch(...locationOf(it), { spec: { replicas } }, 'scale');
      return `Scaled from ${now} to ${replicas}.`;
    },
  });
}

function restart(it) {
  const annotations = { [RESTARTED]: new Date().toISOString().replace(/\.\d+Z$/, 'Z') };
  confirmAction(`Restart ${it.object.metadata.name}?`, {
    text: 'Its pods will be replaced according to its update strategy.',
    verb: 'Restart',
    run: () => patch(...locationOf(it), { spec: { template: { metadata: { annotations } } } }),
    done: 'Restart started.',
  });
}

function suspend(it) {
  const on = !it.object.spec.suspend;
  confirmAction(`${on ? 'Suspend' : 'Resume'} ${it.object.metadata.name}?`, {
    verb: on ? 'Suspend' : 'Resume',
    run: () => patch(...locationOf(it), { spec: { suspend: on } }),
    done: on ? 'Suspended.' : 'Resumed.',
  });
}

function runNow({ object }) {
  const { name, namespace, uid } = object.metadata;
  const jobs = findKind('batch', 'jobs');
  const template = object.spec.jobTemplate;
  const owner = { apiVersion: 'batch/v1', kind: 'CronJob', name, uid, controller: true };
  const annotations = { ...template.metadata?.annotations, 'cronjob.kubernetes.io/instantiate': 'manual' };
  const metadata = { generateName: `${name}-manual-`, labels: template.metadata?.labels, annotations, ownerReferences: [owner] };
  confirmAction(`Run ${name} now?`, {
    verb: 'Run',
    run: async () => {
      const created = await json(pathOf(jobs, namespace), {
        method: 'POST',
        body: { apiVersion: 'batch/v1', kind: 'Job', metadata, spec: template.spec },
      });
      location.hash = href(jobs, namespace, created.metadata.name);
    },
    done: 'Job created.',
  });
}

function cordon(it) {
  const on = !it.object.spec?.unschedulable;
  confirmAction(`${on ? 'Cordon' : 'Uncordon'} ${it.object.metadata.name}?`, {
    text: on
      ? 'No new pods will be scheduled on this node. Running pods are not affected.'
      : 'New pods can be scheduled on this node again.',
    verb: on ? 'Cordon' : 'Uncordon',
    run: () => patch(...locationOf(it), { spec: { unschedulable: on || null } }),
    done: on ? 'Cordoned.' : 'Uncordoned.',
  });
}

function remove(it) {
  const { kind, object } = it;
  const { name, namespace, uid } = object.metadata;
  const typed =
    CONFIRM_BY_NAME.includes(kind.kind) &&
    h('input', {
      'aria-label': 'Name of the object',
      placeholder: name,
      autocomplete: 'off',
      pattern: name.replaceAll('.', '\\.'),
      required: true,
      autofocus: true,
    });
  confirmAction(`Delete ${kind.kind} ${name}?`, {
    text: typed
      ? 'Everything that it contains or that depends on it is deleted too. Type its name to confirm:'
      : `${namespace ? `Namespace: ${namespace}. ` : ''}The objects that it owns are deleted too.`,
    fields: [typed].filter(Boolean),
    verb: 'Delete',
    danger: true,
    run: async () => {
      // The UID precondition protects a newer object with the same name.
      await request(pathOf(kind, namespace, name), {
        method: 'DELETE',
        body: { kind: 'DeleteOptions', apiVersion: 'v1', propagationPolicy: 'Background', preconditions: { uid } },
      });
    },
    done: `${kind.kind} ${name} is being deleted.`,
  });
}

const is =
  (...names) =>
  ({ kind }) =>
    names.includes(kind.kind);

/** Each entry is `[label, applies to, verb, subresource, handler, resource that it creates]`. */
const ACTIONS = [
  ['Scale…', ({ kind }) => kind.subs.includes('scale'), 'patch', 'scale', scale],
  ['Restart…', is('Deployment', 'StatefulSet', 'DaemonSet'), 'patch', '', restart],
  ['Run now…', is('CronJob'), 'get', '', runNow, ['batch', 'jobs']],
  [({ object }) => (object.spec.suspend ? 'Resume…' : 'Suspend…'), is('CronJob', 'Job'), 'patch', '', suspend],
  [({ object }) => (object.spec?.unschedulable ? 'Uncordon…' : 'Cordon…'), is('Node'), 'patch', '', cordon],
  ['Drain…', is('Node'), 'patch', '', drain],
  ['Delete…', ({ kind }) => kind.verbs.includes('delete'), 'delete', '', remove],
];

/** Returns the action buttons for an object. A forbidden action is disabled, with the reason as its tooltip. */
export async function buttons(it) {
  const { namespace, name } = it.object.metadata;
  const allowed = await permissions(namespace);
  return ACTIONS.filter(([, applies]) => applies(it)).map(([label, , verb, sub, act, created]) => {
    const can = created ? allowed('create', findKind(...created)) : allowed(verb, it.kind, { name, sub });
    const why = can
      ? null
      : `You do not have permission to ${created ? 'create' : verb} ${created ? created[1] : it.kind.resource}${sub && `/${sub}`}${namespace ? ` in ${namespace}` : ''}`;
    const text = typeof label === 'function' ? label(it) : label;
    return button(text, () => act(it), { why, kind: verb === 'delete' ? 'danger.quietly' : '' });
  });
}

/** Returns the breadcrumb link to the list of this kind. */
export const listLink = (kind) => h('a', { href: href(kind) }, plural(kind));
