// Draws the nodes on a ring, site by site, and their links across it. A node keeps its place when it fails.
//
// The cards and tables have the same facts as text, and their buttons serve the keyboard. Lengths are in pixels.
// @ts-check

import { h, svg } from './dom.js';
import { count } from './format.js';
import { isLost, isSelected } from './network_model.js';
import { buildLinks, worstFirst } from './network_paths.js';

/**
 * @import { MapNode, Path, Selection } from './network_model.js'
 * @import { Link } from './network_paths.js'
 * @typedef {{ x: number, y: number }} Point
 *
 * @typedef {object} Layout An ellipse around the origin.
 * @property {boolean} isDense Whether the nodes are small, with their names pointing outwards.
 * @property {number} margin The space around it for names.
 * @property {number} radiusX
 * @property {number} radiusY
 * @property {number} nodeRadius
 * @property {number} spacing The distance between neighbours in a dense layout.
 * @property {Map<MapNode, Point & { angle: number }>} places
 */

/** Maximum number of nodes on the ring. The number of links grows with its square. */
const MAX_NODES = 100;

/** Maximum number of large nodes, and the width that each needs. */
const MAX_LARGE_NODES = 9;
const LARGE_NODE_WIDTH = 68;

/** The space around the ring for the names of large nodes. */
const MARGIN = 74;

/** Maximum number of characters in the name of a small node. */
const MAX_RADIAL_NAME = 11;

/** The radius of a dense ring, if there is room. On a smaller one, labels would cover the links. */
const DENSE_RADIUS = 200;

/** Maximum number of pods drawn around a large node. */
const MAX_SATELLITES = 20;

/** With more links of one kind, they are thin and have no labels. */
const MAX_BOLD_LINKS = 15;

/** The estimated size of a label. */
const CHARACTER_WIDTH = 6.4;
const LINE_HEIGHT = 14;

/** Positions along a link at which its label is tried, in order. Links often cross in the middle. */
const LABEL_POSITIONS = [0.38, 0.62, 0.5, 0.28, 0.72];

const LINK_NAMES = { direct: 'direct', tcp: 'over TCP', relay: 'relayed', down: 'broken' };

/** Outlines around the origin, for a node of radius 12. */
const SYMBOLS = {
  failed: 'M-4-4L4 4M4-4L-4 4',
  warning: 'M0-5.5V1M0 5V5.1',
  leader: 'M0-6L1.8-2.2 5.9-1.7 2.9 1.2 3.6 5.3 0 3.3-3.6 5.3-2.9 1.2-5.9-1.7-1.8-2.2Z',
  voter: 'M0-4.5L4.5 0 0 4.5-4.5 0Z',
  standby: 'M0-4.5L4.5 0 0 4.5-4.5 0Z',
};

/** Shortens a name in the middle, because the names of nodes mostly differ at the end. @type {(name: string, length: number) => string} */
const shorten = (name, length) => (name.length > length ? `${name.slice(0, 3)}…${name.slice(4 - length)}` : name);

/** @type {(point: Point) => string} */
const coordinates = ({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`;

/** @type {(angle: number, radiusX: number, radiusY?: number) => Point} */
const polar = (angle, radiusX, radiusY = radiusX) => ({ x: Math.cos(angle) * radiusX, y: Math.sin(angle) * radiusY });

/** @type {(node: MapNode) => boolean} */
const isNotable = (node) => node.level !== 'ok' || node.roles.includes('voter');

/** @type {(nodes: MapNode[], width: number) => Layout} */
function layOut(nodes, width) {
  const isDense = nodes.length > Math.min(MAX_LARGE_NODES, width / LARGE_NODE_WIDTH);
  const longestName = Math.min(MAX_RADIAL_NAME, Math.max(...nodes.map((node) => node.name.length)));
  const margin = isDense ? 12 + longestName * CHARACTER_WIDTH : MARGIN;
  const radiusX = Math.max(40, Math.min(width / 2 - margin, isDense ? DENSE_RADIUS : 140 + 16 * nodes.length));
  const radiusY = isDense ? radiusX : 50 + 14 * nodes.length;

  // An empty slot separates the sites of a dense ring.
  const sites = [...new Set(nodes.map((node) => node.site))];
  const gap = isDense && sites.length > 1 ? 1 : 0;
  const step = (2 * Math.PI) / (nodes.length + gap * sites.length);
  const start = -Math.PI / 2 - (!isDense && nodes.length % 2 === 0 ? step / 2 : 0);

  const places = new Map();
  for (const [index, node] of nodes.entries()) {
    const angle = start + step * (index + gap * sites.indexOf(node.site));
    places.set(node, { angle, ...polar(angle, radiusX, radiusY) });
  }

  const spacing = step * radiusX;
  return { isDense, margin, radiusX, radiusY, spacing, nodeRadius: isDense ? Math.min(12, spacing * 0.42) : 21, places };
}

/** @type {(node: MapNode) => string | undefined} */
function symbolOf({ level, roles }) {
  if (level === 'bad') return 'failed';
  if (level === 'wait') return 'warning';
  return ['leader', 'voter', 'standby'].find((role) => roles.includes(role));
}

/** @type {(symbol: string | undefined, radius: number) => Element} */
const drawDisc = (symbol, radius) =>
  svg('g', { transform: `scale(${radius / 12})` }, svg('circle.disc', { r: 12 }), symbol && svg(`path.symbol.${symbol}`, { d: SYMBOLS[symbol] }));

/** Draws a large node's pods, name and roles. @type {(node: MapNode, layout: Layout) => unknown} */
function drawDetails(node, { places, nodeRadius }) {
  const { y, angle } = places.get(node);
  const pods = node.items.filter((item) => item.type === 'pod').slice(0, MAX_SATELLITES);
  const satellites = pods.map((pod, index) => {
    const center = polar(angle + ((index - (pods.length - 1) / 2) * 2 * Math.PI) / MAX_SATELLITES, nodeRadius + 10);
    return svg(`circle.satellite.${pod.level}`, { 'data-key': pod.key, cx: center.x, cy: center.y, r: 3.4 });
  });

  const top = y < -1 ? -60 : 47;
  return [
    satellites,
    svg('text.name', { y: top }, shorten(node.name, 17)),
    svg('text.roles', { y: top + LINE_HEIGHT }, node.level === 'ok' ? node.roles.join(', ') : node.status),
  ];
}

/** @type {(node: MapNode, layout: Layout) => Element} */
function drawRadialName(node, { places, nodeRadius }) {
  const { x, angle } = places.get(node);
  const isLeft = x < 0;
  const transform = `rotate(${(angle * 180) / Math.PI}) translate(${nodeRadius + 8}) rotate(${isLeft ? 180 : 0})`;

  return svg(`text.radial.${isLeft ? 'left' : 'right'}`, { transform }, shorten(node.name, MAX_RADIAL_NAME));
}

/** @type {(node: MapNode, layout: Layout, selection: Selection) => Element} */
function drawNode(node, layout, selection) {
  const isChosen = selection.node === node.name || selection.site === node.site;
  const isNamed = layout.spacing >= 10 || isNotable(node) || selection.node === node.name;

  return svg(
    `g.vertex.${node.level}${isChosen ? '.chosen' : ''}`,
    { 'data-key': node.name, 'data-node': node.name, transform: `translate(${coordinates(layout.places.get(node))})` },
    svg('title', [node.name, ...node.roles, node.status].join(', ')),
    svg('circle.halo', { r: layout.nodeRadius + 5 }),
    drawDisc(symbolOf(node), layout.nodeRadius),
    layout.isDense ? isNamed && drawRadialName(node, layout) : drawDetails(node, layout),
  );
}

/** Returns the start, control point and end of a link. @type {(link: Link, layout: Layout) => Point[]} */
function curveOf({ ends }, { places, isDense, radiusX }) {
  const [from, to] = ends.map((node) => places.get(node));
  // On a dense ring, a straight link would run through the nodes between its ends.
  const bend = isDense ? 0.8 - Math.hypot(from.x - to.x, from.y - to.y) / radiusX / 4 : 1;

  return [from, { x: (bend * (from.x + to.x)) / 2, y: (bend * (from.y + to.y)) / 2 }, to];
}

/** Draws links of one kind as one element, because there can be thousands. @type {(links: Link[], layout: Layout) => Element} */
function drawLinks(links, layout) {
  const [{ via }] = links;
  const curves = links.map((link) => curveOf(link, layout).map(coordinates));
  const d = curves.map(([from, control, to]) => `M${from}Q${control} ${to}`).join('');
  const weight = Math.min(1, Math.sqrt(MAX_BOLD_LINKS / links.length));

  return svg(`path.link.${via}`, { 'data-key': via, d, 'stroke-width': weight < 1 ? Math.min(0.9, layout.radiusX / 300) : 2, 'stroke-opacity': weight });
}

/** Draws each text at the first of its points where it covers no other. @type {(labels: { text: string, style: string, points: Point[] }[]) => Element[]} */
function drawLabels(labels) {
  const taken = [];

  return labels.flatMap(({ text, style, points }) => {
    const half = (text.length * CHARACTER_WIDTH) / 2 + 6;
    const isFree = ({ x, y }) => taken.every((other) => Math.abs(other.x - x) > other.half + half || Math.abs(other.y - y) > 20);
    const point = points.find(isFree);
    if (!point) return [];

    taken.push({ ...point, half });
    const plate = svg('rect', { x: -half, y: -9, width: 2 * half, height: 18, rx: 9 });
    return svg(`g.label.${style}`, { transform: `translate(${coordinates(point)})` }, plate, svg('text', text));
  });
}

/** @param {Link} link @param {Layout} layout */
function linkLabel(link, layout) {
  const [from, control, to] = curveOf(link, layout);
  const along = (axis, t) => (1 - t) ** 2 * from[axis] + 2 * t * (1 - t) * control[axis] + t ** 2 * to[axis];

  return { text: shorten(link.label, 32), style: link.via, points: LABEL_POSITIONS.map((t) => ({ x: along('x', t), y: along('y', t) })) };
}

/** @param {MapNode[]} site @param {Layout} layout */
function siteLabel(site, { isDense, places, radiusX, radiusY, nodeRadius }) {
  const text = `${isDense ? '' : 'site '}${shorten(site[0].site, 12)}`;
  const angle = (places.get(site[0]).angle + places.get(site.at(-1)).angle) / 2;
  const inset = nodeRadius + 20;

  return { text, style: 'site', points: [polar(angle, radiusX - inset - (text.length * CHARACTER_WIDTH) / 2, radiusY - inset)] };
}

/** Draws a band behind the nodes of a site. @type {(site: MapNode[], layout: Layout) => Element} */
function drawSite(site, { places, radiusX, radiusY, nodeRadius }) {
  const [first, ...rest] = site.map((node) => coordinates(places.get(node)));
  const arcs = rest.map((point) => `A${radiusX} ${radiusY} 0 0 1 ${point}`).join('');

  return svg('path.band', { 'data-site': site[0].site, d: `M${first}h0${arcs}`, 'stroke-width': nodeRadius * 3.4 }, svg('title', site[0].site));
}

/** @type {(nodes: MapNode[], kinds: Link[][], layout: Layout) => Element} */
function drawLegend(nodes, kinds, layout) {
  const entry = (text, width, shape) => h('span', svg('svg', { width, height: 14, viewBox: `${-width / 2} -7 ${width} 14` }, shape), text);
  const examples = Map.groupBy(nodes.filter(symbolOf), symbolOf);

  return h(
    'p.legend.quiet.small',
    kinds.map(([{ via }]) => entry(LINK_NAMES[via], 24, svg(`path.link.${via}`, { d: 'M-12 0H12', 'stroke-width': 2 }))),
    layout.isDense
      ? [...examples].map(([symbol, [node]]) => entry(symbol, 14, svg(`g.vertex.${node.level}`, drawDisc(symbol, 6.5))))
      : entry('pod', 8, svg('circle.satellite.ok', { r: 3.4 })),
  );
}

/** Returns the nodes that fit on the ring, in their order. @type {(nodes: MapNode[], selection: Selection) => MapNode[]} */
function fitting(nodes, selection) {
  const rank = (/** @type {MapNode} */ node) => 2 * Number(isSelected(node, selection)) + Number(isNotable(node));
  const kept = new Set(nodes.toSorted((a, b) => rank(b) - rank(a)).slice(0, MAX_NODES));
  return nodes.filter((node) => kept.has(node));
}

/** Draws the ring and its legend. @type {(all: MapNode[], paths: Path[], selection: Selection, width: number) => unknown} */
export function drawRing(all, paths, selection, width) {
  const nodes = fitting(all, selection);
  const layout = layOut(nodes, width);
  const bySite = [...Map.groupBy(nodes, (node) => node.site).values()].filter(([node]) => node.site);
  const sites = bySite.length > 1 ? bySite : [];

  // The many links of a lost node would hide a broken link between two working ones.
  const isClutter = (/** @type {Link} */ link) => layout.isDense && !selection.node && link.ends.some(isLost);
  const links = buildLinks(nodes, paths).filter((link) => !isClutter(link) && link.ends.some((node) => isSelected(node, selection)));
  const kinds = [...Map.groupBy(links, (link) => link.via).values()].sort((a, b) => worstFirst(b[0], a[0]));
  const hasRoom = !layout.isDense || layout.radiusX === DENSE_RADIUS;
  const boldLinks = kinds.filter((kind) => kind.length <= MAX_BOLD_LINKS).flat();
  const labelled = boldLinks.filter((link) => hasRoom && link.label).sort(worstFirst);

  const heights = [...layout.places.values()].map((place) => place.y);
  const top = Math.min(...heights) - layout.margin;
  const height = Math.max(...heights) + layout.margin - top;
  const summary = [count(nodes.length, 'node'), ...kinds.map((kind) => `${count(kind.length, 'link')} ${LINK_NAMES[kind[0].via]}`)];

  return [
    svg(
      'svg.ring',
      { viewBox: `${-width / 2} ${top} ${width} ${height}`, height, role: 'img', 'aria-label': summary.join(', ') },
      sites.map((site) => drawSite(site, layout)),
      kinds.map((kind) => drawLinks(kind, layout)),
      drawLabels([...sites.map((site) => siteLabel(site, layout)), ...labelled.map((link) => linkLabel(link, layout))]),
      nodes.map((node) => drawNode(node, layout, selection)),
    ),
    drawLegend(nodes, kinds, layout),
    nodes.length < all.length && h('p.quiet.small', `The ring shows ${nodes.length} of ${all.length} nodes. Select a card to add its node.`),
  ];
}
