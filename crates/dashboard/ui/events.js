// An object's events, newest first, including expired ones from the nodes' event history.

import { lines, pathOf, query, request } from './api.js';
import { h, put, state, userText } from './dom.js';
import { findKind } from './kinds.js';
import { Live } from './live.js';
import { ago } from './format.js';

export const lastSeen = (event) =>
  event.series?.lastObservedTime || event.lastTimestamp || event.eventTime || event.metadata.creationTimestamp;

/** Fetches the newest events from the nodes' history. Returns what was read so far if the request fails. */
export async function fetchHistory(select, signal) {
  const found = [];
  try {
    const response = await request(`/mesh/v1/events${query({ limit: 2000, ...select })}`, { signal });
    for await (const events of lines(response, signal)) found.push(...events.filter(Boolean).map((event) => JSON.parse(event)));
  } catch {
    // The events that are still in the API are shown anyway.
  }
  return found.filter((event) => event.metadata);
}

/** Renders a live table of up to `limit` events. */
export function events({ kind, namespace, name, object, signal }, limit = 500) {
  const container = h('div.scrolls', h('p.quiet', 'Loading…'));
  const uid = object.metadata.uid;
  // Select a node's events by name, because its kubelet does not know the UID at first.
  const fieldSelector = kind.kind === 'Node' ? `involvedObject.kind=Node,involvedObject.name=${name}` : `involvedObject.uid=${uid}`;
  let older = [];
  const changed = (live) => {
    if (live.phase === 'denied') return put(container, h('p.quiet', 'You do not have permission to list these events.'));
    const now = [...live.items.values()];
    const expired = older.filter((event) => !live.items.has(event.metadata.uid));
    const all = [...now, ...expired].sort((a, b) => Date.parse(lastSeen(b)) - Date.parse(lastSeen(a)));
    if (!all.length) return put(container, h('p.quiet', live.phase === 'loading' ? 'Loading…' : 'No events.'));
    const rows = all
      .slice(0, limit)
      .map((event) =>
        h(
          'tr',
          h('td', state(event.type === 'Warning' ? 'bad' : 'none', event.type)),
          h('td', event.reason),
          h('td.message', userText(event.message)),
          h('td.number.end', (event.series?.count || event.count) > 1 ? `×${event.series?.count || event.count}` : ''),
          h('td', event.source?.component || event.reportingComponent),
          h('td.number.end', ago(lastSeen(event))),
        ),
      );
    return put(
      container,
      h(
        'table',
        h(
          'thead',
          h(
            'tr',
            ['Type', 'Reason', 'Message', '', 'From', 'Last seen'].map((text) =>
              h(`th${text === 'Last seen' ? '.end' : ''}`, { scope: 'col' }, text),
            ),
          ),
        ),
        h('tbody', rows),
      ),
    );
  };
  const live = new Live(pathOf(findKind('core', 'events'), namespace), { table: false, select: { fieldSelector }, signal, changed });
  fetchHistory({ namespace, kind: kind.kind, name }, signal).then((found) => {
    older = found.filter((event) => kind.kind === 'Node' || event.involvedObject.uid === uid);
    live.emit();
  });
  return container;
}
