// Drains a node as `kubectl drain` does: cordons it, then evicts its pods, respecting PodDisruptionBudgets.
// Spec: https://kubernetes.io/docs/tasks/administer-cluster/safely-drain-node/

import { json, pathOf, query, request } from './api.js';
import { confirmAction } from './dialog.js';
import { h, put } from './dom.js';
import { findKind } from './kinds.js';
import { count, list } from './format.js';

/** Milliseconds between retries of a denied eviction, and between polls of a terminating pod. */
const RETRY_INTERVAL = 5000;
const POLL_INTERVAL = 1000;

const MIRROR = 'kubernetes.io/config.mirror';

const wait = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Classifies a pod: `stays`, `goes`, or `orphan` or `local` if evicting it needs the user's consent. */
export function classify(pod) {
  const owner = pod.metadata.ownerReferences?.find((one) => one.controller);
  const finished = ['Succeeded', 'Failed'].includes(pod.status?.phase);
  if (pod.metadata.annotations?.[MIRROR]) return 'stays';
  if (finished) return 'goes';
  if (owner?.kind === 'DaemonSet') return 'stays';
  if (!owner) return 'orphan';
  return pod.spec.volumes?.some((volume) => volume.emptyDir) ? 'local' : 'goes';
}

async function evict(pod, report, cancelled) {
  const pods = findKind('core', 'pods');
  const { namespace, name, uid } = pod.metadata;
  const body = { apiVersion: 'policy/v1', kind: 'Eviction', metadata: { name, namespace }, deleteOptions: { preconditions: { uid } } };
  for (;;) {
    if (cancelled()) return;
    try {
      await request(pathOf(pods, namespace, name, 'eviction'), { method: 'POST', body });
      break;
    } catch (error) {
      if (error.code === 404 || error.code === 409) break;
      if (error.code !== 429) throw error;
      report(`Cannot evict ${name} yet: ${error.message}`);
      await wait(RETRY_INTERVAL);
    }
  }
  while (!cancelled()) {
    const now = await json(pathOf(pods, namespace, name)).catch((error) => (error.code === 404 ? null : Promise.reject(error)));
    if (now?.metadata.uid !== uid) return;
    await wait(POLL_INTERVAL);
  }
}

export async function drain({ object, kind }) {
  const node = object.metadata.name;
  const pods = findKind('core', 'pods');
  const read = async () => {
    const { items } = await json(pathOf(pods) + query({ fieldSelector: `spec.nodeName=${node}` }));
    return items.reduce((groups, pod) => groups.set(classify(pod), [...(groups.get(classify(pod)) || []), pod]), new Map());
  };
  const names = (some) => list(some.map((pod) => pod.metadata.name));
  const summary = h('div', 'Loading pods…');
  const boxes = { orphan: h('input', { type: 'checkbox' }), local: h('input', { type: 'checkbox' }) };
  const describe = (groups) => {
    const [goes, stays, orphan, local] = ['goes', 'stays', 'orphan', 'local'].map((name) => groups.get(name) || []);
    put(
      summary,
      h('p', `${count(goes.length, 'pod')} will be evicted. ${count(stays.length, 'DaemonSet or static pod')} will stay.`),
      orphan.length > 0 && h('label', boxes.orphan, ` Also delete pods that no controller will recreate: ${names(orphan)}`),
      local.length > 0 && h('label', boxes.local, ` Also evict pods that will lose emptyDir data: ${names(local)}`),
    );
  };
  confirmAction(`Drain ${node}?`, {
    text: 'The node is cordoned first. PodDisruptionBudgets are respected, so this may take a while. Closing this dialog stops the drain and leaves the node cordoned.',
    fields: [summary],
    verb: 'Drain',
    run: async (showError, dialog) => {
      const groups = await read();
      for (const [name, box] of Object.entries(boxes)) {
        if (!box.checked && groups.get(name)?.length) {
          describe(groups);
          throw new Error('Select the options above, or move those pods first.');
        }
      }
      await request(pathOf(kind, '', node), {
        method: 'PATCH',
        type: 'application/merge-patch+json',
        body: { spec: { unschedulable: true } },
      });
      const evicting = ['goes', 'orphan', 'local'].flatMap((name) => groups.get(name) || []);
      let left = evicting.length;
      const report = (text) => put(summary, h('p', text || `${left} of ${count(evicting.length, 'pod')} left.`));
      report();
      const cancelled = () => !dialog.isConnected;
      await Promise.all(
        evicting.map((pod) => evict(pod, (text) => cancelled() || showError(text), cancelled).then(() => ((left -= 1), report()))),
      );
      return cancelled() ? '' : `${node} is drained.`;
    },
  });
  read().then(describe, (error) => put(summary, h('p.error', error.message)));
}
