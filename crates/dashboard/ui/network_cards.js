// The cards of the network map: each node with its addresses, pods and volumes.
// @ts-check

import { h, state, svg, withCode } from './dom.js';
import { count } from './format.js';
import { findKind, href } from './kinds.js';
import { isLost } from './network_model.js';
import { barrierText } from './network_paths.js';

/**
 * @import { Item, MapNode, Selection } from './network_model.js'
 * @import { Moves } from './network_moves.js'
 */

/** With more nodes, only the selected card names its pods and volumes. */
export const MAX_FULL_CARDS = 9;

/** Maximum number of items of one type on a card, and on the selected card. */
const MAX_ITEMS = 8;
const MAX_SELECTED_ITEMS = 250;

/** Maximum number of pod markers on a compact card. */
const MAX_MARKERS = 24;

const CYLINDER = 'M2 3C2 .5 10 .5 10 3V9C10 11.5 2 11.5 2 9ZM2 3C2 5.5 10 5.5 10 3';
const ICONS = { volume: CYLINDER, replica: CYLINDER, address: 'M6 1A5 5 0 0 0 6 11A5 5 0 0 0 6 1C3 4 3 8 6 11C9 8 9 4 6 1M1 6H11' };

/** Keeps the items that need attention or have just arrived, if not all fit. @type {(items: Item[], limit: number, moves: Moves) => Item[]} */
function mostNotable(items, limit, moves) {
  if (items.length <= limit) return items;

  const rank = (/** @type {Item} */ item) => Number(item.level !== 'ok') + Number(Boolean(moves.arrival(item)));
  return items.toSorted((a, b) => rank(b) - rank(a)).slice(0, limit);
}

/** @type {(item: Item, moves: Moves) => HTMLElement} */
function drawItem(item, moves) {
  const { key, type, label, level, note, object } = item;
  const arrival = moves.arrival(item);
  const link = object && href(findKind('core', object.resource), object.namespace, object.name);
  const remark = [['volume', 'replica'].includes(type) && type, note].filter(Boolean).join(', ');

  return h(
    `li.item.${type}.${level}${arrival && '.arrived'}`,
    { 'data-key': key },
    type === 'pod' ? h(`i.mark.${level}`) : svg('svg', { viewBox: '0 0 12 12', 'aria-hidden': 'true' }, svg('path', { d: ICONS[type] })),
    h(
      'div',
      h('a', { href: link, title: object?.namespace && `${type} in ${object.namespace}` }, label),
      remark && h('span.remark', { title: item.problem }, remark),
      arrival && h('span.arrival', arrival),
    ),
  );
}

/** @type {(items: Item[], limit: number, moves: Moves) => HTMLElement | null} */
function drawItems(items, limit, moves) {
  if (!items.length) return null;

  const shown = mostNotable(items, limit, moves).map((item) => drawItem(item, moves));
  return h('ul', { 'data-key': items[0].type }, shown, items.length > limit && h('li.quiet.small', `and ${items.length - limit} more`));
}

/** Draws pods as markers, and counts the volumes. @type {(pods: Item[], volumes: Item[], moves: Moves) => unknown} */
function drawTotals(pods, volumes, moves) {
  const marker = (/** @type {Item} */ pod) =>
    h(`i.mark.${pod.level}${moves.arrival(pod) && '.arrived'}`, { 'data-key': pod.key, title: `${pod.label} ${pod.note}` });
  const totals = [...Map.groupBy([...pods, ...volumes], (item) => item.type)].map(([type, items]) => count(items.length, type));

  return [h('div.markers', mostNotable(pods, MAX_MARKERS, moves).map(marker)), h('p.quiet.small', totals.join(', '))];
}

/** @type {(node: MapNode, size: 'compact' | 'full' | 'selected', moves: Moves) => HTMLElement} */
export function drawCard(node, size, moves) {
  const { address = [], pod = [], volume = [], replica = [] } = Object.groupBy(node.items, (item) => item.type);
  const volumes = [...volume, ...replica];
  const limit = size === 'selected' ? MAX_SELECTED_ITEMS : MAX_ITEMS;
  const isCompact = size === 'compact';
  const problems = node.problems.filter((problem) => size === 'selected' || (!isCompact && !isLost(node) && problem.state === 'fail'));
  const roles = node.roles.map((role) => h(role === 'leader' ? 'span.leader' : 'span', role));
  const addresses = node.addresses.map((ip) => h('span.number', ip));

  return h(
    `article.card.${node.level}.${size}`,
    { 'data-key': node.name, 'aria-label': `${node.name}, ${node.status}` },
    h(
      'header',
      h('button', { type: 'button', 'data-node': node.name, 'aria-pressed': String(size === 'selected') }, node.name),
      state(node.level, isCompact && node.level === 'ok' ? '' : node.status),
    ),
    h('p.traits.quiet.small', roles, addresses),
    problems.map((problem) => h('p.stale.small', withCode(problem.message))),
    drawItems(address, limit, moves),
    isCompact ? drawTotals(pod, volumes, moves) : [drawItems(pod, limit, moves), drawItems(volumes, limit, moves)],
  );
}

/** @type {(site: string, nodes: MapNode[], selection: Selection) => HTMLElement} */
function drawSiteHeading(site, nodes, selection) {
  if (!site) return h('h2', 'Not members');

  const facts = [count(nodes.length, 'member'), ...new Set(nodes.map(barrierText))].filter(Boolean);
  const name = h('button', { type: 'button', 'data-site': site, 'aria-pressed': String(site === selection.site) }, `Site ${site}`);
  return h('h2', name, h('span.quiet', facts.join(' · ')));
}

/** Draws all cards, by site. @type {(nodes: MapNode[], unscheduled: Item[], selection: Selection, moves: Moves) => unknown} */
export function drawCards(nodes, unscheduled, selection, moves) {
  const size = nodes.length > MAX_FULL_CARDS ? 'compact' : 'full';
  const sites = Map.groupBy(nodes, (node) => node.site);

  const sections = [...sites].map(([site, members]) => {
    const cards = members.map((node) => drawCard(node, node.name === selection.node ? 'selected' : size, moves));
    return h('section', { 'data-key': site }, sites.size > 1 && drawSiteHeading(site, members, selection), h(`div.cards.${size}`, cards));
  });
  return [sections, unscheduled.length > 0 && h('article.card.waiting', h('header', 'Waiting for a node'), drawItems(unscheduled, MAX_ITEMS, moves))];
}
