// Combines what the viewer may read into the nodes of the network map. Any input can be missing.
// @ts-check

import { compare, condition, level } from './format.js';

/**
 * @typedef {{ name: string, site: string, role: string, reachable: boolean, relay: boolean, barrier: string | null }} Member
 * @typedef {'direct' | 'tcp' | 'relay' | 'down'} Via
 * @typedef {{ from: string, to: string, traffic: string, via: Via, relay?: string, roundTripMicros?: number, reason?: string }} Path
 * @typedef {{ node: string, name: string, state: string, message: string }} Problem
 * @typedef {{ site?: string, node?: string }} Selection
 *
 * @typedef {object} Network The response of `/mesh/v1/network`.
 * @property {string | null} leader
 * @property {Member[]} members
 * @property {Path[]} paths
 * @property {{ address: string, node: string }[]} [addresses]
 * @property {string[]} warnings
 *
 * @typedef {object} Item Something that a node holds.
 * @property {string} key Stays the same when the item moves.
 * @property {'pod' | 'volume' | 'replica' | 'address'} type
 * @property {string} node Empty for a pod that is not scheduled.
 * @property {string} label
 * @property {string} level
 * @property {string} note
 * @property {string} [problem]
 * @property {{ resource: string, namespace?: string, name: string }} [object] The object that it links to.
 *
 * @typedef {object} MapNode
 * @property {string} name
 * @property {string} site
 * @property {Member} [member]
 * @property {string[]} roles
 * @property {string} level
 * @property {string} status
 * @property {string[]} addresses The node's own.
 * @property {Item[]} items
 * @property {Problem[]} problems
 *
 * @typedef {object} Inputs
 * @property {Network | null} network
 * @property {Problem[]} problems
 * @property {string[]} failingNodes The nodes that verdicts name as a cause. A tenant has no other source.
 * @property {any[]} nodes
 * @property {{ columns: { name: string }[], rows: any[] }} pods A Table, which is much smaller than the objects.
 * @property {any[]} volumes
 * @property {any[]} services
 * @property {string} namespace The selected namespace, or empty for all.
 */

const HOSTNAME = 'kubernetes.io/hostname';

/** @type {(node: MapNode) => boolean} */
export const isLost = (node) => node.member?.reachable === false;

/** With an empty selection, every node counts as selected. @type {(node: MapNode, selection: Selection) => boolean} */
export const isSelected = (node, selection) => (selection.node ?? node.name) === node.name && (selection.site ?? node.site) === node.site;

/** @type {(network: Network) => boolean} */
export function hasLeader({ members, leader }) {
  // A node remembers its leader for a while after it has lost the quorum.
  const voters = members.filter((member) => member.role === 'voter');
  const reachable = voters.filter((member) => member.reachable);
  return reachable.length * 2 > voters.length && reachable.some((member) => member.name === leader);
}

/** Returns the nodes by site and name, and the pods without one. @type {(inputs: Inputs) => { nodes: MapNode[], unscheduled: Item[] }} */
export function buildNodes(inputs) {
  const { network } = inputs;
  const all = [...addressItems(inputs), ...podItems(inputs), ...volumeItems(inputs)].sort((a, b) => compare(a.key, b.key));
  const items = Map.groupBy(all, (item) => item.node);
  const members = new Map(network?.members.map((member) => [member.name, member]));
  const objects = new Map(inputs.nodes.map((node) => [node.metadata.name, node]));

  // A viewer who may not list nodes still reads their names in pods.
  const names = new Set([...members.keys(), ...objects.keys(), ...(network ? [] : items.keys())]);
  names.delete('');

  const nodes = [...names].map((name) => {
    const member = members.get(name);
    const object = objects.get(name);
    const problems = inputs.problems.filter((problem) => problem.node === name);
    const ips = (object?.status?.addresses ?? []).filter(({ type }) => type.endsWith('IP'));
    const held = items.get(name) ?? [];
    const failure = member?.reachable === false ? 'unreachable' : !member && inputs.failingNodes.includes(name) && 'failing';

    return {
      name,
      site: member?.site ?? '',
      member,
      roles: member ? rolesOf(member, network) : [],
      ...(failure ? { level: 'bad', status: failure } : statusOf(member, object, problems)),
      addresses: [...new Set(ips.map(({ address }) => address))],
      items: failure ? held.map(stranded) : held,
      problems,
    };
  });

  nodes.sort((a, b) => compare(a.site, b.site) || compare(a.name, b.name));
  return { nodes, unscheduled: items.get('') ?? [] };
}

/** Removes every claim about health from a node whose data is out of date. @type {(node: MapNode) => MapNode} */
export const withUnknownState = (node) => ({
  ...node,
  level: 'none',
  status: 'state unknown',
  roles: node.roles.filter((role) => role !== 'leader'),
  items: node.items.map((item) => ({ ...item, level: 'none' })),
});

/** A lost node cannot update its pods, so they still claim to be running. @type {(item: Item) => Item} */
const stranded = (item) => ({ ...item, level: 'bad', note: item.note === 'Terminating' ? item.note : 'unreachable' });

/** @type {(member: Member, network: Network) => string[]} */
function rolesOf({ name, role, relay }, network) {
  const { leader, members, paths } = network;
  const isRelay = (relay && members.some((member) => member.barrier)) || paths.some((path) => path.relay === name);
  return [role, name === leader && hasLeader(network) && 'leader', isRelay && 'relay'].filter(Boolean);
}

/** @type {(member: Member | undefined, object: any, problems: Problem[]) => { level: string, status: string }} */
function statusOf(member, object, problems) {
  if (object && condition(object, 'Ready')?.status !== 'True') return { level: 'bad', status: 'not ready' };
  if (problems.some((problem) => problem.state === 'fail')) return { level: 'wait', status: 'has problems' };
  if (object?.spec?.unschedulable) return { level: 'wait', status: 'cordoned' };
  if (object) return { level: 'ok', status: 'ready' };
  return member ? { level: 'ok', status: 'reachable' } : { level: 'none', status: 'state unknown' };
}

/** @type {(inputs: Inputs) => Item[]} */
function podItems({ pods }) {
  const columns = ['Node', 'Status', 'Ready'].map((name) => pods.columns.findIndex((column) => column.name === name));

  return pods.rows.map((row) => {
    const [node, status, containers] = columns.map((index) => String(row.cells[index]));
    const [ready, total] = containers.split('/');
    const { namespace, name } = row.object.metadata;
    const isUnready = status === 'Running' && ready !== total;
    const note = isUnready ? 'not ready' : status;

    return {
      key: `pod/${namespace}/${name}`,
      type: 'pod',
      node: node === '<none>' ? '' : node,
      label: name,
      level: isUnready ? 'wait' : level(status),
      note: note === 'Running' ? '' : note,
      object: { resource: 'pods', namespace, name },
    };
  });
}

/** Returns the node that a PersistentVolume is tied to, if there is exactly one. @type {(volume: any, nodes: any[]) => string | null} */
function nodeOfVolume(volume, nodes) {
  const terms = volume.spec.nodeAffinity?.required?.nodeSelectorTerms ?? [];
  const requirements = terms.flatMap((term) => term.matchExpressions ?? []);
  const hostnames = requirements.flatMap(({ key, operator, values }) => (key === HOSTNAME && operator === 'In' ? values : []));
  if (hostnames.length !== 1) return null;

  return nodes.find((node) => node.metadata.labels?.[HOSTNAME] === hostnames[0])?.metadata.name ?? hostnames[0];
}

/** @type {(inputs: Inputs) => Item[]} */
function volumeItems({ volumes, nodes, namespace }) {
  /** @type {Item[]} */
  const items = [];
  for (const volume of volumes) {
    const { name, annotations = {} } = volume.metadata;
    const claim = volume.spec.claimRef;
    const node = annotations['local.mesh.dev/node'] ?? nodeOfVolume(volume, nodes);
    if (!node || (namespace && claim?.namespace !== namespace)) continue;

    const common = { label: claim?.name ?? name, object: { resource: 'persistentvolumes', name } };
    const problem = annotations['local.mesh.dev/problem'];
    const note = problem ? 'has a problem' : '';
    items.push({ ...common, key: `volume/${name}`, type: 'volume', node, level: note ? 'wait' : 'ok', note, problem });

    const replica = annotations['local.mesh.dev/replica'];
    if (replica && replica !== node) {
      items.push({ ...common, key: `volume/${name}/replica`, type: 'replica', node: replica, level: 'ok', note: '' });
    }
  }
  return items;
}

/** Says what a LoadBalancer Service is for. @type {(service: any) => string} */
function purposeOf({ metadata }) {
  const owner = metadata.ownerReferences?.[0];
  if (metadata.namespace === 'kube-system' && metadata.name === 'mesh-api') return 'API';
  if (owner?.kind === 'IngressClass') return `Ingress ${owner.name}`;
  return owner?.kind === 'Gateway' ? `Gateway ${owner.name}` : metadata.name;
}

/** @type {(inputs: Inputs) => Item[]} */
function addressItems({ network, services, namespace }) {
  return (network?.addresses ?? []).flatMap(({ address, node }) => {
    const users = services.filter((service) => service.status?.loadBalancer?.ingress?.some(({ ip }) => ip === address));
    if (namespace && !users.length) return [];

    const object = users[0] && { resource: 'services', namespace: users[0].metadata.namespace, name: users[0].metadata.name };
    return { key: `address/${address}`, type: 'address', node, label: address, level: 'ok', note: users.map(purposeOf).join(', '), object };
  });
}
