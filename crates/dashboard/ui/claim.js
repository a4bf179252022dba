// The summary of a PersistentVolumeClaim: its usage, pods and backups.
// @ts-check

import { json, pathOf, poll } from './api.js';
import { h, put, state } from './dom.js';
import { amount, bytes } from './format.js';
import { findKind, permissions } from './kinds.js';
import { follow, Live } from './live.js';
import { pollQuery } from './metrics.js';
import { meter } from './overview.js';
import { facts, objectLink, quiet, table, timeAgo, unavailable } from './sections.js';

const DRIVER = 'local.mesh.dev';

/** The kubelet's volume statistics that are queried. */
const STATISTICS = ['used', 'capacity'];

/** How often the backups are listed, in milliseconds. */
const POLL_INTERVAL = 15000;

/** The length of a backup's ID in `mesh volume backups`. */
const ID_DIGITS = 8;

export function claimSummary(claim, signal) {
  const { spec, status } = claim;
  const requested = spec.resources?.requests?.storage;
  const size = status?.capacity?.storage;
  const isBound = status?.phase === 'Bound';

  return [
    facts({
      Size: [size, amount(requested) > amount(size) && ` ${size ? 'of ' : ''}${requested} requested`],
      Used: isBound && usageOf(claim, signal),
      Access: [spec.accessModes?.join(', '), spec.volumeMode === 'Block' && ', as a block device'],
      Class: spec.storageClassName && objectLink('storage.k8s.io', 'storageclasses', '', spec.storageClassName),
      Volume: spec.volumeName && objectLink('core', 'persistentvolumes', '', spec.volumeName),
      Pods: podsOf(claim.metadata, signal),
    }),
    spec.volumeName && [h('h2', 'Backups'), backupsOf(claim.metadata, signal)],
  ];
}

const usageMeter = (used, total) => meter(used, total, `${bytes(used)} of ${bytes(total)}`);

/** A local PersistentVolume has its own usage. For other drivers and for tenants, the kubelet measures the filesystem. */
function usageOf({ metadata, spec, status }, signal) {
  const container = h('span');
  const size = amount(status.capacity?.storage);
  let annotated;
  let measured = { samples: null, notice: 'Loading…' };

  const draw = () => {
    const [used, capacity] = STATISTICS.map((name) => measured.samples?.find(({ labels }) => labels.statistic === name));

    if (annotated) put(container, usageMeter(Number(annotated), size));
    else if (used && capacity) put(container, usageMeter(used.value, capacity.value), quiet(' on its filesystem, which may be shared'));
    else put(container, quiet(measured.notice || 'No recent measurement.'));
  };

  const changed = (volume) => {
    annotated = volume?.metadata.annotations?.[`${DRIVER}/used-bytes`];
    draw();
  };
  follow(pathOf(findKind('core', 'persistentvolumes')), spec.volumeName, { watched: true, signal, changed });

  const labels = `namespace=${JSON.stringify(metadata.namespace)},persistentvolumeclaim=${JSON.stringify(metadata.name)}`;
  const expression = (name) => `label_replace(max(kubelet_volume_stats_${name}_bytes{${labels}}), "statistic", "${name}", "statistic", "")`;
  pollQuery(STATISTICS.map(expression).join(' or '), signal, (result) => {
    measured = result;
    draw();
  });

  return container;
}

function podsOf({ namespace, name }, signal) {
  const container = h('div', quiet('Loading…'));
  const claimOf = (pod, volume) => (volume.ephemeral ? `${pod.metadata.name}-${volume.name}` : volume.persistentVolumeClaim?.claimName);
  const line = ({ metadata, spec }) =>
    h('div', objectLink('core', 'pods', namespace, metadata.name), spec.nodeName && quiet(` on ${spec.nodeName}`));

  const changed = (live) => {
    const pods = [...live.items.values()].filter((pod) => pod.spec.volumes?.some((volume) => claimOf(pod, volume) === name));
    put(container, unavailable(live, 'pods') ?? (pods.length ? pods.map(line) : quiet('None.')));
  };
  new Live(pathOf(findKind('core', 'pods'), namespace), { table: false, signal, changed });

  return container;
}

function backupsOf({ namespace, name }, signal) {
  const container = h('div.backups', quiet('Loading…'));
  const body = { volumes: [{ claim: [namespace, name] }, 'list'] };

  const load = async () => {
    const [volume] = await json('/mesh/v1/admin/list-volumes', { method: 'POST', body, signal });
    put(container, backupList(volume));
  };
  const failed = (error) => {
    const reason = error.code === 404 ? 'this API server is from an older release' : error.message;
    put(container, quiet(`Cannot list backups: ${reason}`));
  };

  // Check first, so that an open page does not fill the audit log with denied commands.
  permissions().then((allowed) => {
    if (allowed('list', { group: 'mesh.dev', resource: 'volumes', namespaced: false })) poll(load, failed, POLL_INTERVAL, signal);
    else put(container, quiet('You do not have permission to list volumes.mesh.dev. Failed backups appear in the events below.'));
  });

  return container;
}

const unixTime = (seconds) => timeAgo(seconds && new Date(seconds * 1000).toISOString());

function backupList({ targets = [], problems = [], unavailable: unreachable = [] }) {
  const entries = targets.flatMap((target, index) =>
    (target.backups ?? []).map((backup) => ({ backup, target, isUnreachable: unreachable.includes(index) })),
  );
  // The sequence has the true order even if a clock was wrong.
  entries.sort((a, b) => b.backup.sequence - a.backup.sequence || b.backup.time - a.backup.time);

  const advice = ['None. To back up this volume, annotate the claim with ', h('code', `${DRIVER}/backup=peer`), '.'];
  const empty = h('p.quiet', targets.length || problems.length ? 'None.' : advice);

  return [
    problems.map((problem) => h('p.error', problem)),
    entries.length ? table(['ID', 'Taken', 'Size', 'Repository', 'Repository verified'], entries, backupCells) : empty,
  ];
}

function backupCells({ backup, target, isUnreachable }) {
  const location = target.location.peer ? `node ${target.location.peer}` : 'S3';

  return [
    [h('code', backup.id.slice(0, ID_DIGITS)), backup.pin && quiet(' VolumeSnapshot'), backup.isDump && quiet(' dump')],
    unixTime(backup.time),
    bytes(backup.bytes),
    isUnreachable ? state('bad', `${location}, unavailable`) : location,
    unixTime(target.verifiedAt) ?? quiet('never'),
  ];
}
