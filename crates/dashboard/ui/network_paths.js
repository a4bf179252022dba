// The paths of the network map: one link for each pair of nodes, and the tables with the details.
// @ts-check

import { h, state } from './dom.js';
import { compare, count, milliseconds } from './format.js';
import { isLost } from './network_model.js';
import { table } from './sections.js';

/**
 * @import { MapNode, Path, Via } from './network_model.js'
 * @typedef {{ ends: MapNode[], via: Via, label: string }} Link The label is empty if no node reported a path.
 */

/** The kinds of path, best first, with their status levels. */
const LEVELS = { direct: 'ok', tcp: 'wait', relay: 'wait', down: 'bad' };

const BARRIERS = { nat: 'behind a NAT', strictNat: 'behind a strict NAT', firewall: 'behind a firewall', udpBlocked: 'UDP blocked' };

/** Describes what keeps others from dialing a node, if anything does. @type {(node: MapNode) => string | null} */
export const barrierText = ({ member }) => BARRIERS[member?.barrier] ?? member?.barrier;

/** @type {(a: { via: Via }, b: { via: Via }) => number} */
export const worstFirst = (a, b) => Object.keys(LEVELS).indexOf(b.via) - Object.keys(LEVELS).indexOf(a.via);

/** @type {(one: string, other: string) => string} */
const pairName = (one, other) => (one < other ? `${one} – ${other}` : `${other} – ${one}`);

/** Describes paths of one kind. @type {(paths: Path[]) => string} */
function routeText(paths) {
  const [{ via, relay }] = paths;
  if (via !== 'relay') return { tcp: 'TCP', down: 'broken' }[via] ?? via;

  const relays = new Set(paths.map((path) => path.relay));
  return `via ${relays.size > 1 ? count(relays.size, 'relay') : (relay ?? 'a relay')}`;
}

/** In microseconds. @type {(paths: Path[]) => number | null} */
function medianRoundTrip(paths) {
  const times = paths.flatMap((path) => path.roundTripMicros ?? []).sort((a, b) => a - b);
  return times[times.length >> 1] ?? null;
}

/** A link is as bad as the worst of its paths. @type {(ends: MapNode[], paths?: Path[]) => Link | null} */
function linkOf(ends, paths) {
  // The server does not list working paths between members that dial each other at their recorded addresses.
  const canDial = ends[0].site === ends[1].site || ends.every((node) => !node.member.barrier);
  if (ends.every(isLost) || !(paths || canDial)) return null;
  if (ends.some(isLost)) return { ends, via: 'down', label: '' };
  if (!paths) return { ends, via: 'direct', label: '' };

  const [{ via }] = paths.toSorted(worstFirst);
  const worst = paths.filter((path) => path.via === via);
  const time = medianRoundTrip(worst);
  return { ends, via, label: time === null ? routeText(worst) : `${routeText(worst)}, ${milliseconds(time)}` };
}

/** @type {(nodes: MapNode[], paths: Path[]) => Link[]} */
export function buildLinks(nodes, paths) {
  const members = nodes.filter((node) => node.member);
  const byPair = Map.groupBy(paths, ({ from, to }) => pairName(from, to));

  return members.flatMap((node, index) =>
    members.slice(index + 1).flatMap((peer) => linkOf([node, peer], byPair.get(pairName(node.name, peer.name))) ?? []),
  );
}

/** Renders a row for each pair of sites and kind of path, and then one for each path. @type {(nodes: MapNode[], paths: Path[]) => unknown} */
export function pathTables(nodes, paths) {
  if (!paths.length) return h('p.quiet', 'No path between reachable members is relayed or broken.');

  const siteOf = new Map(nodes.map(({ name, site }) => [name, site]));
  const sitesOf = (/** @type {Path} */ { from, to }) => pairName(siteOf.get(from), siteOf.get(to));
  const route = (/** @type {Path[]} */ group) => [state(LEVELS[group[0].via], routeText(group)), milliseconds(medianRoundTrip(group))];

  const sorted = paths.toSorted((a, b) => worstFirst(a, b) || compare(a.from, b.from) || compare(a.to, b.to));
  const crossing = sorted.filter(({ from, to }) => siteOf.get(from) !== siteOf.get(to));
  const groups = [...Map.groupBy(crossing, (path) => `${sitesOf(path)} ${path.via}`).values()];
  const headings = ['From', 'To', 'Traffic', 'Path', 'Round trip', 'Why it is not direct'];

  return [
    groups.length > 0 && table(['Sites', 'Path', 'Median round trip'], groups, (group) => [sitesOf(group[0]), ...route(group)]),
    table(headings, sorted, (path) => [path.from, path.to, path.traffic, ...route([path]), path.reason]),
  ];
}
