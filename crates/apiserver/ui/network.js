// The network page: a map of the sites and their members, and a table of the paths between them.
// @ts-check

import { json, poll } from './api.js';
import { button, h, put, state } from './dom.js';
import { compare, count, list, milliseconds } from './format.js';
import { findKind, href } from './kinds.js';
import { barrierText, legend, NetworkMap, routeText } from './network_map.js';

/** The polling interval in milliseconds. */
const POLL_INTERVAL = 5000;

/** Maximum number of rows in the table of paths. */
const MAX_ROWS = 100;

/** The kinds of path, best first, with their status levels. */
const LEVELS = { direct: 'ok', tcp: 'wait', relay: 'wait', down: 'bad' };

export function networkPage({ signal }) {
  const parts = { top: h('div'), notice: h('p.stale'), paths: h('section') };
  let network = null;
  /** `{ site }`, `{ member }` or `{}`. */
  let selected = {};
  const select = (choice) => {
    selected = choice.site === selected.site && choice.member === selected.member ? {} : choice;
    draw();
  };
  const map = new NetworkMap(select, signal);
  const key = legend();
  const clear = button('Show all', () => select({}));
  const draw = () => {
    const members = new Map(network.members.map((member) => [member.name, member]));
    if (!network.members.some(({ name, site }) => name === selected.member || site === selected.site)) selected = {};
    const isAll = selected.member === undefined && selected.site === undefined;
    const isSelected = (name) => isAll || name === selected.member || members.get(name).site === selected.site;
    const paths = network.paths.filter(({ from, to }) => isSelected(from) || isSelected(to));
    put(parts.top, headline(network));
    put(parts.notice, network.warnings.join('; '));
    map.draw(network, paths, selected);
    const title = isAll ? 'Paths' : `Paths of ${selected.member ?? `site ${selected.site}`}`;
    put(
      parts.paths,
      h('div.title', h('h2', title, paths.length > MAX_ROWS && h('span.count', `${MAX_ROWS} of ${paths.length}`)), !isAll && clear),
      selected.member !== undefined && about(members.get(selected.member), network),
      paths.length ? table(paths) : h('p.quiet', 'No paths through NAT or relays are in use.'),
    );
    key.hidden = network.members.every(({ site }) => site === network.members[0].site);
  };
  const load = async () => {
    network = await json('/mesh/v1/network', { signal });
    draw();
  };
  const failed = (error) =>
    put(
      parts.notice,
      error.code === 403 ? 'You do not have permission to list nodes.' : `Cannot load the network map: ${error.message}`,
    );
  put(parts.top, h('h1', 'Network map'));
  key.hidden = true;
  poll(load, failed, POLL_INTERVAL, signal);
  return h('div.page.network', parts.top, parts.notice, map.element, key, parts.paths);
}

function headline({ members, leader }) {
  const number = (test) => members.filter(test).length;
  const [closed, relays, down] = [number((one) => one.barrier), number((one) => one.relay), number((one) => !one.reachable)];
  const facts = [
    leader ? `Leader ${leader}` : 'No leader',
    count(number((one) => one.role === 'voter'), 'voter'),
    closed > 0 && `${closed} behind a NAT or firewall`,
    closed > 0 && count(relays, 'relay'),
    down > 0 && `${down} unreachable`,
  ];
  const level = !leader || (closed && !relays) ? 'bad' : down ? 'wait' : 'ok';
  return [
    h('h1', `${count(members.length, 'member')} at ${count(new Set(members.map((one) => one.site)).size, 'site')}`),
    h('p.quorum', state(level, facts.filter(Boolean).join(', '))),
  ];
}

function about({ name, role, site, relay, barrier, reachable }, { leader, members }) {
  const isRelaying = relay && members.some((member) => member.barrier);
  const roles = list([role, name === leader && 'leader', isRelaying && 'relay'].filter(Boolean));
  return h(
    'p.about',
    h('a', { href: href(findKind('core', 'nodes'), '', name) }, name),
    `: ${[`${roles} at site ${site}`, barrierText(barrier), !reachable && 'unreachable'].filter(Boolean).join('; ')}`,
  );
}

/** Renders paths, with the indirect ones first. */
function table(paths) {
  const rank = ({ via }) => Object.keys(LEVELS).indexOf(via);
  const sorted = paths.toSorted((a, b) => rank(b) - rank(a) || compare(a.from, b.from) || compare(a.to, b.to));
  const rows = sorted
    .slice(0, MAX_ROWS)
    .map((path) =>
      h(
        'tr',
        h('td', path.from),
        h('td', path.to),
        h('td', path.traffic),
        h('td', state(LEVELS[path.via], routeText(path.via, [path.relay]))),
        h('td.number.end', milliseconds(path.roundTripMicros)),
        h('td.message', path.reason),
      ),
    );
  const heads = ['From', 'To', 'Traffic', 'Path', 'Round trip', 'Why it is not direct'].map((name) =>
    h(`th${name === 'Round trip' ? '.end' : ''}`, { scope: 'col' }, name),
  );
  return h('div.scrolls', h('table', h('thead', h('tr', heads)), h('tbody', rows)));
}
