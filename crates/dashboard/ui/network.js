// The page of the network map. It follows the sources, keeps the selection, and says what is missing or out of date.
// @ts-check

import { pathOf } from './api.js';
import { applicationLink, failingNodeOf, Verdicts, verdictState } from './applications.js';
import { h, state, throttle } from './dom.js';
import { compare, count, list } from './format.js';
import { findKind } from './kinds.js';
import { Live } from './live.js';
import { morph } from './morph.js';
import { drawCard, drawCards, MAX_FULL_CARDS } from './network_cards.js';
import { drawRing } from './network_map.js';
import { buildNodes, hasLeader, isSelected, withUnknownState } from './network_model.js';
import { Moves } from './network_moves.js';
import { barrierText, pathTables } from './network_paths.js';
import { Polled } from './polled.js';
import { objectLink } from './sections.js';
import { drawTimeline } from './timeline.js';

/**
 * @import { Inputs, Item, MapNode, Network, Selection } from './network_model.js'
 * @typedef {ReturnType<typeof followSources>} Sources
 */

/** How often each document is polled, in milliseconds. The server caches the network. */
const INTERVALS = { network: 1000, timeline: 2000, problems: 5000 };

/** Changes within this many milliseconds are drawn together. */
const DRAW_PAUSE = 250;

/** Maximum number of nodes, and of applications, that the headline names. */
const MAX_NAMED = 4;

/** @param {{ signal: AbortSignal, namespace: string }} context */
export function networkPage({ signal, namespace }) {
  const page = new NetworkPage(namespace, signal);
  page.draw();
  return page.element;
}

class NetworkPage {
  /** @type {Selection} */
  selection = {};
  moves = new Moves();

  headline = h('div');
  notices = h('div', { role: 'status' });
  ring = h('div');
  selected = h('div');
  timeline = h('section.panel.timeline');
  cards = h('div.map');
  paths = h('section.paths');
  picture = h('div.picture', h('figure.panel', { tabindex: '-1' }, this.ring, this.selected), this.cards, this.timeline);
  element = h('div.page.network', this.headline, this.notices, this.picture, this.paths);

  /** @param {string} namespace @param {AbortSignal} signal */
  constructor(namespace, signal) {
    const changed = throttle(
      () => signal.aborted || this.draw(),
      () => DRAW_PAUSE,
    );
    this.namespace = namespace;
    this.sources = followSources(namespace, signal, changed);
    this.verdicts = new Verdicts(namespace, signal, changed);

    window.addEventListener('resize', changed, { signal });
    this.element.addEventListener('click', (event) => this.click(event));
    this.element.addEventListener('keydown', (event) => this.key(event));
  }

  /** @param {Selection} selection */
  select(selection) {
    this.selection = selection;
    this.draw();
  }

  /** Toggles the selection of a node or site. @param {MouseEvent & { target: Element }} event */
  click({ target }) {
    const control = /** @type {HTMLElement} */ (target.closest('[data-node], [data-site]'));
    if (!control) return;

    const { node, site } = control.dataset;
    this.select(node === this.selection.node && site === this.selection.site ? {} : { node, site });

    // The description of the selection may have pushed the cards down.
    control.scrollIntoView({ block: 'nearest' });
  }

  /** @param {KeyboardEvent} event */
  key(event) {
    if (event.key === 'Escape' && (this.selection.node || this.selection.site)) {
      // Without a selection, the frame leaves the page.
      event.stopPropagation();
      this.select({});
    }

    const buttons = [...this.cards.querySelectorAll('button')];
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (step && buttons.includes(event.target)) buttons[buttons.indexOf(event.target) + step]?.focus();
  }

  draw() {
    const { sources, moves } = this;
    const network = sources.members.value;
    const isStale = sources.members.phase === 'stale';
    const { nodes: lastKnown, unscheduled } = buildNodes(inputsOf(sources, this.verdicts, this.namespace));
    const nodes = isStale ? lastKnown.map(withUnknownState) : lastKnown;
    const items = nodes.flatMap((node) => node.items);
    moves.observe(items, ['live', 'stale'].includes(sources.pods.phase), performance.now());

    if (!nodes.some((node) => isSelected(node, this.selection))) this.selection = {};
    const { selection } = this;

    const facts = [network && clusterFacts(network), applicationFacts(this.verdicts, items)];

    this.picture.classList.toggle('outdated', isStale);
    this.picture.classList.toggle('dense', nodes.length > MAX_FULL_CARDS);
    morph(this.headline, h('h1', network ? titleOf(network) : 'Network map'), h('p.headline', { role: 'status' }, !isStale && facts));
    morph(this.notices, drawNotices(sources));
    morph(this.ring, nodes.length > 0 && drawRing(nodes, network?.paths ?? [], selection, this.ring.clientWidth));
    morph(this.selected, drawSelection(nodes, selection, moves));
    morph(this.timeline, h('h2', 'Timeline'), drawTimeline(sources.timeline));
    morph(this.cards, drawCards(nodes, unscheduled, selection, moves));
    morph(this.paths, network && drawPaths(network, nodes, selection));
  }
}

/**
 * The keys appear in notices.
 * @param {string} namespace
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
function followSources(namespace, signal, changed) {
  const polled = (name) => new Polled(`/mesh/v1/${name}`, { interval: INTERVALS[name], signal, changed });
  const live = (resource, options) => new Live(pathOf(findKind('core', resource), namespace), { table: false, signal, changed, ...options });

  return {
    members: polled('network'),
    nodes: live('nodes'),
    pods: live('pods', { table: true, select: { fieldSelector: 'status.phase!=Succeeded,status.phase!=Failed' } }),
    volumes: live('persistentvolumes'),
    services: live('services', { select: { fieldSelector: 'spec.type=LoadBalancer' } }),
    problems: polled('problems'),
    timeline: polled('timeline'),
  };
}

/** @type {(sources: Sources, verdicts: Verdicts, namespace: string) => Inputs} */
const inputsOf = ({ members, nodes, pods, volumes, services, problems }, verdicts, namespace) => ({
  network: members.value,
  problems: problems.value?.problems ?? [],
  failingNodes: verdicts.failing().map(failingNodeOf),
  nodes: [...nodes.items.values()],
  pods: { columns: pods.columns, rows: [...pods.items.values()] },
  volumes: [...volumes.items.values()],
  services: [...services.items.values()],
  namespace,
});

/** @type {(network: Network) => string} */
const titleOf = ({ members }) => `${count(members.length, 'member')} at ${count(new Set(members.map(({ site }) => site)).size, 'site')}`;

/** @type {(network: Network) => unknown} */
function clusterFacts(network) {
  const { members, leader } = network;
  const voters = count(members.filter((member) => member.role === 'voter').length, 'voter');
  const closed = members.filter((member) => member.barrier).length;
  const relays = members.filter((member) => member.relay).length;
  const lost = members.filter((member) => !member.reachable).map((member) => member.name);

  return [
    hasLeader(network) ? state('ok', `Leader ${leader}, ${voters}`) : state('bad', `No leader, ${voters}`),
    closed > 0 && state(relays ? 'ok' : 'bad', `${closed} behind a NAT or firewall, ${count(relays, 'relay')}`),
    lost.length > 0 && state('bad', `${lost.length > MAX_NAMED ? lost.length : list(lost.sort(compare))} unreachable`),
  ];
}

/** @type {(verdicts: Verdicts, items: Item[]) => unknown} */
function applicationFacts(verdicts, items) {
  const failing = verdicts.failing();
  // A verdict waits a few seconds before it counts a lost node.
  const isInDoubt = items.some(({ type, note }) => type === 'pod' && note === 'unreachable');

  return [
    verdicts.byName.size > 0 && !failing.length && !isInDoubt && state('ok', 'No application is down'),
    failing.slice(0, MAX_NAMED).map((app) => h('span.application', applicationLink(app), verdictState(app))),
    failing.length > MAX_NAMED && h('a', { href: '#/workloads' }, `and ${failing.length - MAX_NAMED} more`),
  ];
}

/** @type {(sources: Sources) => unknown} */
function drawNotices(sources) {
  const namesOf = (matches) => Object.keys(sources).filter((name) => matches(sources[name]));
  const stale = namesOf(({ phase, error }) => phase === 'stale' || (phase === 'loading' && error));
  const forbidden = namesOf(({ error }) => error?.code === 403).filter((name) => sources[name] instanceof Live);
  const { value: network, phase, error, updated } = sources.members;
  const age = phase === 'stale' && updated ? ` The picture is from ${updated.toLocaleTimeString('en-GB')}.` : '';

  const warnings = [
    stale.length > 0 && `Out of date: ${list(stale)}.${age}`,
    network && !hasLeader(network) && 'Without a leader, pods and volumes are shown as they last were.',
    error?.code === 404 && 'The node that serves this page does not report roles and links.',
    sources.pods.more && 'Not all pods are shown. Choose a namespace.',
    ...(network?.warnings ?? []).map((warning) => `Incomplete: ${warning}.`),
  ];
  return [
    warnings.map((text) => text && h('p.notice', text)),
    forbidden.length > 0 && h('p.quiet', `You do not have permission to list ${list(forbidden)}, so the picture is incomplete.`),
  ];
}

/** Describes the selected node below the ring. @type {(nodes: MapNode[], selection: Selection, moves: Moves) => unknown} */
function drawSelection(nodes, selection, moves) {
  const clear = h('button', { type: 'button', 'data-node': selection.node, 'data-site': selection.site }, 'Show all');
  if (selection.site) return h('p.about', `Site ${selection.site}`, clear);

  const node = nodes.find(({ name }) => name === selection.node);
  if (!node) return null;

  const facts = [node.member && `${list(node.roles)} at site ${node.site}`, barrierText(node), node.status].filter(Boolean);
  return [
    h('p.about', h('span', objectLink('core', 'nodes', '', node.name), `: ${facts.join('; ')}`), clear),
    // In a large cluster, the node's own card is probably off the screen.
    nodes.length > MAX_FULL_CARDS && drawCard(node, 'full', moves),
  ];
}

/** @type {(network: Network, nodes: MapNode[], selection: Selection) => unknown} */
function drawPaths(network, nodes, selection) {
  const names = new Set(nodes.filter((node) => isSelected(node, selection)).map((node) => node.name));
  const paths = network.paths.filter(({ from, to }) => names.has(from) || names.has(to));
  const subject = selection.site ? `site ${selection.site}` : selection.node;

  return [h('h2', subject ? `Paths of ${subject}` : 'Paths'), pathTables(nodes, paths)];
}
