// Draws sites as cards in two columns, and the paths between sites as links between the cards.
//
// All paths of one kind between two sites make one link, so the number of members does not affect the number of lines.
// @ts-check

import { h, put, state, svg } from './dom.js';
import { compare, count, milliseconds } from './format.js';

/** A site with more members shows only notable ones by name, and the others as marks. */
const MAX_NAMED = 16;

/** With more links, those within a column are drawn only for a selected site or member. */
const MAX_LINKS = 24;

/** The estimated size of a label, in pixels. */
const [CHARACTER_WIDTH, LABEL_HEIGHT] = [6.4, 15];

/** Positions along a link at which its label is tried, in order. */
const LABEL_POSITIONS = [0.5, 0.62, 0.38, 0.72, 0.28, 0.8, 0.2];

const BARRIERS = { nat: 'behind a NAT', strictNat: 'behind a strict NAT', firewall: 'behind a firewall', udpBlocked: 'UDP blocked' };

/** Describes what keeps others from dialing a member. Returns `null` if nothing does. */
export const barrierText = (barrier) => BARRIERS[barrier] ?? barrier;

/** Describes a kind of path. `relays` are the names of the relays that carry it. */
export const routeText = (via, relays) =>
  via === 'relay' ? `via ${relays.length > 1 ? count(relays.length, 'relay') : (relays[0] ?? 'a relay')}` : via === 'tcp' ? 'TCP' : via;

export function legend() {
  const sample = (via, text) => h('span', svg('svg', { width: 26, height: 8 }, svg(`path.link.${via}`, { d: 'M0 4H26' })), text);
  return h(
    'p.legend.quiet.small',
    sample('direct', 'direct'),
    sample('tcp', 'TCP, because UDP is blocked'),
    sample('relay', 'through a relay'),
    sample('down', 'not working'),
    h('span', 'Times are median round trips. Select a site or member to see only its paths.'),
  );
}

/** Returns the sites in two columns: those with a member that others can dial, and the rest. */
function columnsOf(members) {
  const sorted = members.toSorted((a, b) => Number(b.role === 'voter') - Number(a.role === 'voter') || compare(a.name, b.name));
  const sites = [...Map.groupBy(sorted, (member) => member.site)].sort(([a], [b]) => compare(a, b));
  const isOpen = ([, all]) => all.some((member) => !member.barrier);
  const [open, closed] = [sites.filter(isOpen), sites.filter((site) => !isOpen(site))];
  return open.length && closed.length ? [open, closed] : [0, 1].map((side) => sites.filter((_, at) => at % 2 === side));
}

/** Groups the paths between different sites into links of `{ sites, via, label }`. */
function linksOf(members, paths) {
  const siteOf = new Map(members.map(({ name, site }) => [name, site]));
  const ends = ({ from, to }) => /** @type {[string, string]} */ ([siteOf.get(from), siteOf.get(to)].sort());
  const crossing = paths.filter(({ from, to }) => siteOf.get(from) !== siteOf.get(to));
  return [...Map.groupBy(crossing, (path) => JSON.stringify([ends(path), path.via])).values()].map((all) => {
    const [{ via }] = all;
    const times = all.flatMap(({ roundTripMicros }) => roundTripMicros ?? []).sort((a, b) => a - b);
    const route = routeText(via, [...new Set(all.map(({ relay }) => relay))]);
    return { sites: ends(all[0]), via, label: times.length ? `${route}, ${milliseconds(times[times.length >> 1])}` : route };
  });
}

/** Returns the point at `t` on a cubic Bézier curve. */
function pointAt(curve, t) {
  const weights = [(1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t * t * (1 - t), t ** 3];
  return [0, 1].map((axis) => weights.reduce((sum, weight, at) => sum + weight * curve[at][axis], 0));
}

export class NetworkMap {
  cards = new Map();
  links = [];

  /** `select` is called with `{ site }` or `{ member }`. */
  constructor(select, signal) {
    this.select = select;
    this.columns = [h('div.sites'), h('div.sites')];
    this.canvas = svg('svg.links', { 'aria-hidden': 'true' });
    this.note = h('p.quiet.small');
    this.element = h('div', this.note, h('div.map', this.canvas, this.columns));
    const observer = new ResizeObserver(() => this.drawLinks());
    observer.observe(this.canvas);
    signal.addEventListener('abort', () => observer.disconnect());
  }

  /** Draws all members of `network`, and the links of `paths`. */
  draw(network, paths, selected) {
    const { members, leader } = network;
    const relaying = [...new Set(network.paths.map(({ relay }) => relay))].sort();
    // Replace the cards only if they changed, so that the keyboard focus and tooltips survive a poll.
    const content = JSON.stringify([members, leader, relaying]);
    if (content !== this.content) this.drawSites(members, leader, relaying);
    this.content = content;
    for (const one of this.element.querySelectorAll('button')) {
      const { site, member } = one.dataset;
      one.setAttribute('aria-pressed', site === selected.site && member === selected.member);
    }
    const links = linksOf(members, paths).sort((a, b) => compare(a.sites.join(), b.sites.join()) || compare(a.via, b.via));
    const isCrowded = links.length > MAX_LINKS && !Object.keys(selected).length;
    this.links = links.filter((link) => !isCrowded || !this.isArc(link));
    const hidden = links.length - this.links.length;
    put(this.note, hidden > 0 && `Not drawn: ${count(hidden, 'link')}. Select a site to see all of its links.`);
    this.drawLinks();
  }

  drawSites(members, leader, relaying) {
    const needsRelays = members.some(({ barrier }) => barrier);
    const chip = ({ name, role, relay, barrier, reachable }, isCrowded) => {
      const tags = [name === leader ? 'leader' : role === 'voter' && role, relay && needsRelays && 'relay', !reachable && 'unreachable'];
      const title = [name, ...tags, barrierText(barrier)].filter(Boolean).join(', ');
      const isNamed = !isCrowded || role === 'voter' || relaying.includes(name);
      return h(
        `button.member${isNamed ? '' : '.bare'}`,
        { type: 'button', title, 'aria-label': title, 'data-member': name, onclick: () => this.select({ member: name }) },
        state(reachable ? 'ok' : 'bad', isNamed && name),
        isNamed && tags.map((tag) => tag && h(`span.small.${tag === 'leader' ? tag : 'quiet'}`, tag)),
      );
    };
    const card = ([site, all]) => {
      const facts = [count(all.length, 'member'), ...new Set(all.map(({ barrier }) => barrierText(barrier)))].filter(Boolean).join(' · ');
      const title = h('button.bare', { type: 'button', 'data-site': site, onclick: () => this.select({ site }) }, site);
      const chips = all.map((member) => chip(member, all.length > MAX_NAMED));
      this.cards.set(site, h('div.site', h('header', title, h('span.quiet.small', facts)), h('div.members', chips)));
      return this.cards.get(site);
    };
    this.cards.clear();
    for (const [side, sites] of columnsOf(members).entries()) put(this.columns[side], sites.map(card));
  }

  /** Returns each link's curve. The ends at one edge of a card are spread along it, in an order that avoids crossings. */
  curves() {
    const { top, left, width } = this.canvas.getBoundingClientRect();
    const boxes = new Map([...this.cards].map(([site, card]) => [site, card.getBoundingClientRect()]));
    const end = (link, site) => {
      const box = boxes.get(site);
      const isArc = this.isArc(link);
      const other = ({ sites }) => boxes.get(sites.find((one) => one !== site)).top;
      // Arcs nest: those that go up leave first, the nearest of them on top.
      const order = (a, b) => (isArc ? Number(other(a) > box.top) - Number(other(b) > box.top) || other(b) - other(a) : other(a) - other(b));
      const all = this.links.filter((one) => one.sites.includes(site) && this.isArc(one) === isArc).sort(order);
      const x = this.columns[0].contains(this.cards.get(site)) === isArc ? box.left : box.right;
      return [x - left, box.top - top + (box.height * (all.indexOf(link) + 1)) / (all.length + 1)];
    };
    return this.links.map((link) => {
      const [from, to] = link.sites.map((site) => end(link, site));
      const margin = from[0] < width / 2 ? -from[0] : width - from[0];
      const length = Math.abs(from[1] - to[1]);
      const x = this.isArc(link) ? from[0] + (margin * 1.3 * length) / (length + 120) : (from[0] + to[0]) / 2;
      return [from, [x, from[1]], [x, to[1]], to];
    });
  }

  /** Returns whether a link joins two sites of one column. It is then drawn in the margin beside that column. */
  isArc({ sites: [one, other] }) {
    return this.cards.get(one).parentNode === this.cards.get(other).parentNode;
  }

  drawLinks() {
    const curves = this.curves();
    const { width } = this.canvas.getBoundingClientRect();
    const taken = [];
    /** Places a label where it overlaps no other. If there is no such place, the link has only its tooltip. */
    const label = (text, curve) => {
      const half = (text.length * CHARACTER_WIDTH) / 2;
      const inside = (/** @type {number[]} */ [x, y]) => ({ x: Math.min(Math.max(x, half), width - half), y, half });
      const places = LABEL_POSITIONS.map((t) => inside(pointAt(curve, t)));
      const isFree = ({ x, y }) => taken.every((one) => Math.abs(one.x - x) > one.half + half || Math.abs(one.y - y) > LABEL_HEIGHT);
      const place = places.find(isFree);
      if (place) taken.push(place);
      return place && svg('text', { x: place.x, y: place.y }, text);
    };
    put(
      this.canvas,
      this.links.map(({ sites, via, label: text }, at) => {
        const [from, ...rest] = curves[at];
        return svg(`path.link.${via}`, { d: `M${from} C${rest.join(' ')}` }, svg('title', `${sites.join(' – ')}: ${text}`));
      }),
      this.links.map((link, at) => label(link.label, curves[at])),
    );
  }
}
