// The overview page: problems, nodes, quorum, resource usage, and applications and warnings that need attention.

import { json, pathOf, poll } from './api.js';
import { applicationsSection, Verdicts } from './applications.js';
import { h, put, state, userText, withCode } from './dom.js';
import { lastSeen } from './events.js';
import { byObject, href, permissions, findKind } from './kinds.js';
import { Live } from './live.js';
import { mesh, sample, usage } from './metrics.js';
import { problemSteps } from './next_step.js';
import { objectLink } from './sections.js';
import { ago, amount, bytes, compare, condition, cores, count, list } from './format.js';

/** How often membership and problems are polled, in milliseconds. */
const POLL_INTERVAL = 5000;

/** Maximum number of warnings that are listed. */
const MAX_LISTED = 12;

/** The node of a problem that concerns the whole cluster. */
const CLUSTER = '(cluster)';

/** Renders usage as a bar with a label. */
export function meter(used, total, text, title) {
  const part = total ? Math.min(1, used / total) : 0;
  const fill = h(`i${part > 0.9 ? '.full' : ''}`, { style: { width: `${(part * 100).toFixed(1)}%` } });
  return h('span.meter', { title }, h('span.track', { 'aria-hidden': 'true' }, fill), h('span.number', text));
}

/** Renders a node's readiness, other active conditions, and whether it is cordoned. */
export function nodeState(node) {
  const ready = condition(node, 'Ready')?.status === 'True';
  const problems = (node.status?.conditions || []).filter((c) => c.type !== 'Ready' && c.status === 'True').map((c) => c.type);
  const cordoned = node.spec?.unschedulable;
  const labels = [ready ? 'Ready' : 'NotReady', ...problems, ...(cordoned ? ['cordoned'] : [])];
  return state(ready ? (problems.length || cordoned ? 'wait' : 'ok') : 'bad', labels.join(', '), condition(node, 'Ready')?.message);
}

const ROLES = { voter: 'voter', standby: 'standby', worker: 'worker' };

/** Describes the leader and how many voter failures the cluster can tolerate. */
function quorum({ members, leader }) {
  const voters = [...members].filter(([, one]) => one.role === 'voter');
  if (!voters.length) return null;
  const reachable = voters.filter(([, one]) => one.reachable).length;
  const spare = reachable - (Math.floor(voters.length / 2) + 1);
  if (!leader)
    return h(
      'p.quorum',
      state('bad', 'No leader.'),
      h('span.quiet', ` ${reachable} of ${voters.length} voters are reachable. Writes wait until a leader is elected.`),
    );
  const lead = `Leader ${leader}`;
  const votes = reachable === voters.length ? count(voters.length, 'voter') : `${reachable} of ${voters.length} voters reachable`;
  const more = reachable === voters.length ? '' : ' more';
  const rest =
    spare > 0
      ? `writes continue if ${spare}${more} ${spare === 1 ? 'fails' : 'fail'}`
      : spare === 0
        ? `writes stop if one${more} fails`
        : 'writes have stopped';
  return h('p.quorum', state(spare > 0 ? 'ok' : spare === 0 ? 'wait' : 'bad', `${lead}, ${votes};`), h('span.quiet', ` ${rest}.`));
}

export function overview({ signal, namespace }) {
  const view = { nodes: null, pods: null, uses: new Map(), mesh: { members: new Map() } };
  const parts = { top: h('div'), problems: h('section.problems'), nodes: h('section'), events: h('section') };
  const applications = h('section.applications');
  const verdicts = new Verdicts(namespace, signal, () => put(applications, applicationsSection(verdicts)));
  const draw = () => drawNodes(parts, view, namespace);
  const nodes = findKind('core', 'nodes');
  const pods = findKind('core', 'pods');
  new Live(pathOf(nodes), { table: false, signal, changed: (live) => ((view.nodes = live), draw()) });
  new Live(pathOf(pods, namespace), { signal, changed: (live) => ((view.pods = live), draw()) });
  new Live(pathOf(findKind('core', 'events'), namespace), {
    table: false,
    select: { fieldSelector: 'type=Warning' },
    signal,
    changed: (live) => drawEvents(parts.events, live),
  });
  permissions().then((allowed) => {
    if (allowed('list', { group: 'metrics.k8s.io', resource: 'nodes' })) {
      sample('nodes', (found) => ((view.uses = new Map(found?.items.map((one) => [one.metadata.name, usage(one.usage)]))), draw()), signal);
    }
    if (allowed.path('/metrics')) followMesh(view, draw, signal);
    if (allowed('list', nodes) && allowed('list', findKind('core', 'events'))) followProblems(parts.problems, signal);
  });
  return h('div.page.overview', parts.top, parts.problems, applications, parts.nodes, parts.events);
}

/** Shows the list of `mesh status`. */
function followProblems(section, signal) {
  let shown = null;

  const load = async () => {
    const { problems, problemGroups } = await json('/mesh/v1/problems', { signal });
    // During an upgrade, a voter of release 0.4.0 may respond, which does not group the problems.
    const groups = problemGroups ?? problems.map((cause) => ({ state: cause.state, cause, consequences: [], nextSteps: [cause.suggestedFix] }));

    // Drawing again would clear the selection of a user who is copying a command.
    if (shown === JSON.stringify(groups)) return;
    shown = JSON.stringify(groups);

    if (!problems.length) return put(section, h('p', state('ok', 'No problems.')));
    put(section, h('h2', count(groups.length, 'problem')), h('ul', groups.map(problemItem)));
  };

  const failed = (error) => {
    shown = null;
    put(section, h('p', state('wait', 'Problems are unknown:'), h('span.quiet', ` ${error.message}. Run mesh status on any node.`)));
  };
  poll(load, failed, POLL_INTERVAL, signal);
}

function problemItem({ state: severity, cause, consequences, nextSteps }) {
  const { node, name, message } = cause;
  const steps = problemSteps(nextSteps, [cause, ...consequences]);
  const effects = consequences.map((problem) => h('div.small', '– ', withCode(problem.message)));

  return h(
    'li',
    h('div', state(severity === 'fail' ? 'bad' : 'wait', name, severity), h('div.quiet', node === CLUSTER ? node : objectLink('core', 'nodes', '', node))),
    h('div', withCode(message), effects, steps),
  );
}

async function followMesh(view, draw, signal) {
  while (!signal.aborted) {
    if (!document.hidden) {
      view.mesh = await mesh(signal).catch(() => ({ members: new Map() }));
      draw();
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL));
  }
}

function drawNodes({ top, nodes: section }, { nodes, pods, uses, mesh: { members, leader } }, namespace) {
  if (!nodes || nodes.phase === 'loading') return put(top, h('h1', 'Overview'));
  if (nodes.phase === 'denied') {
    put(top, h('h1', 'Overview'));
    return put(section, h('p.quiet', 'You do not have permission to list nodes.'));
  }
  const all = [...nodes.items.values()].sort((a, b) => compare(a.metadata.name, b.metadata.name));
  // A Node stays Ready for a while after its machine has died, and for as long as the cluster has no quorum.
  const isLost = (node) => members.get(node.metadata.name)?.reachable === false;
  const isStale = nodes.phase === 'stale';
  const stateOf = (node) => (isStale ? state('none', 'unknown') : isLost(node) ? state('bad', 'unreachable') : nodeState(node));
  const ready = all.filter((node) => condition(node, 'Ready')?.status === 'True' && !isLost(node)).length;
  const total = count(all.length, 'node');
  const title = isStale ? `${total}, state unknown` : ready === all.length ? `${total}, all ready` : `${ready} of ${total} ready`;
  put(top, h('h1', title), quorum({ members, leader }));
  const podCounts = new Map();
  const at = pods?.columns.findIndex((column) => column.name === 'Node');
  for (const row of pods?.items.values() || []) podCounts.set(row.cells[at], (podCounts.get(row.cells[at]) || 0) + 1);
  const rows = all.map((node) => {
    const { name } = node.metadata;
    const { allocatable = {}, nodeInfo = {}, addresses = [] } = node.status || {};
    const use = uses.get(name);
    const [cpu, memory] = [amount(allocatable.cpu), amount(allocatable.memory)];
    const member = members.get(name);
    return h(
      'tr',
      h('th', { scope: 'row' }, h('a', { href: href(findKind('core', 'nodes'), '', name) }, name)),
      h('td', stateOf(node)),
      members.size > 0 &&
        h(
          'td',
          name === leader ? h('span.leader', 'leader') : member ? ROLES[member.role] || member.role : h('span.quiet', 'not a member'),
        ),
      h(
        'td.number',
        addresses
          .filter((a) => a.type.endsWith('IP'))
          .map((a) => a.address)
          .join(', '),
      ),
      h('td', use ? meter(use.cpu, cpu, `${cores(use.cpu)} of ${cores(cpu)}`, 'CPU in use') : h('span.number', cores(cpu))),
      h(
        'td',
        use ? meter(use.memory, memory, `${bytes(use.memory)} of ${bytes(memory)}`, 'Memory in use') : h('span.number', bytes(memory)),
      ),
      h(
        'td.number',
        namespace
          ? allocatable.pods
          : meter(podCounts.get(name) || 0, amount(allocatable.pods), `${podCounts.get(name) || 0} of ${allocatable.pods ?? '–'}`, 'Pods'),
      ),
      h('td.number', { title: nodeInfo.osImage }, (nodeInfo.kubeletVersion || '').replace('+mesh.', ' · ')),
      h('td.number.end', ago(node.metadata.creationTimestamp)),
    );
  });
  const heads = ['Node', 'State', ...(members.size ? ['Role'] : []), 'Address', 'CPU', 'Memory', 'Pods', 'Version', 'Age'];
  put(
    section,
    h(
      'div.scrolls',
      h(
        'table.nodes',
        h(
          'thead',
          h(
            'tr',
            heads.map((name) => h(`th${name === 'Age' ? '.end' : ''}`, { scope: 'col' }, name)),
          ),
        ),
        h('tbody', rows),
      ),
    ),
  );
}

function drawEvents(section, live) {
  if (live.phase === 'denied') return put(section);
  const newest = [...live.items.values()].sort((a, b) => Date.parse(lastSeen(b)) - Date.parse(lastSeen(a)));
  // Show only the latest event for each object and reason.
  const subjects = new Set();
  const isNew = ({ involvedObject = {}, reason }) =>
    subjects.size < subjects.add(`${involvedObject.uid || involvedObject.name} ${reason}`).size;
  const latest = newest.filter(isNew).slice(0, MAX_LISTED);
  const items = latest.map((event) => {
    const { apiVersion, kind, namespace, name } = event.involvedObject || {};
    const about = byObject(apiVersion || 'v1', kind);
    return h(
      'li',
      about ? h('a', { href: href(about, namespace, name) }, name) : h('span', name),
      h('span.reason', event.reason),
      h('span.number.end', ago(lastSeen(event))),
      h('span.message', userText(event.message)),
    );
  });
  put(
    section,
    h('h2', 'Latest warnings'),
    items.length ? h('ul.lines.events', items) : h('p.quiet', live.phase === 'loading' ? 'Loading…' : 'None.'),
  );
}

/** Describes a node's role, for the title of its page. */
export const partOf = ({ members, leader }, name) =>
  list([members.get(name) && ROLES[members.get(name).role], leader === name && 'leader'].filter(Boolean));
