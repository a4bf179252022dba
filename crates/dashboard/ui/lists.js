// The list page of one kind, and the page of all kinds.

import { pathOf } from './api.js';
import { isWorkload, Verdicts, verdictState, verdictText } from './applications.js';
import { button, h, put } from './dom.js';
import { editNew } from './create.js';
import { fetchHistory, lastSeen } from './events.js';
import { Grid } from './grid.js';
import { href, isCustom, listed, permissions, plural } from './kinds.js';
import { Live } from './live.js';
import { columns, rows, listStatus } from './table.js';
import { ago } from './format.js';
import { HIDDEN_VOLUME_COLUMNS, VOLUME_COLUMNS } from './volumes.js';

/** Creates a filter field for a grid, with `note` next to it. */
export function filter(grid, note) {
  const input = h('input.filter', {
    type: 'search',
    placeholder: 'Filter: name, state, label=value',
    'aria-label': 'Filter',
    spellcheck: 'false',
    autocomplete: 'off',
  });
  input.addEventListener('input', () => {
    grid.filter = input.value.trim();
    grid.at = -1;
    grid.set(grid.rows);
  });
  input.addEventListener('keydown', (event) => {
    if (event.key === 'ArrowDown' || event.key === 'Enter') {
      event.preventDefault();
      grid.element.focus();
      grid.move(1);
    }
    if (event.key === 'Escape') input.value ? ((input.value = ''), input.dispatchEvent(new Event('input'))) : input.blur();
  });
  return h('div.tools', input, note);
}

/** Explains why a list could not be loaded. */
export function listError(error, kind, namespace) {
  if (error.code !== 403) return error.message;
  const where = namespace ? `in ${namespace}` : 'in all namespaces';
  return `You do not have permission to list ${kind.resource} ${where}.${namespace || !kind.namespaced ? '' : ' Choose a namespace above.'}`;
}

/** Changes to the columns of events, so that messages are never cut. */
const EVENT_COLUMNS = { Reason: { narrow: false }, Object: { grows: true, leads: true }, Message: { wraps: true, narrow: true } };

/** Computes the Table columns for an event that exists only in the nodes' history. */
const CELLS = {
  'Last Seen': (event) => ago(lastSeen(event)),
  Type: (event) => event.type,
  Reason: (event) => event.reason,
  Object: ({ involvedObject }) => [involvedObject?.kind?.toLowerCase(), involvedObject?.name].filter(Boolean).join('/'),
  Message: (event) => event.message?.trim(),
};

/** Returns rows for the events that have expired from the API. */
const expiredRows = (events, live) =>
  events
    .filter((event) => !live.items.has(event.metadata.uid))
    .map((event) => ({
      id: event.metadata.uid,
      keywords: event.metadata.namespace,
      object: event,
      expired: true,
      cells: live.columns.map(({ name }) => CELLS[name]?.(event) ?? ''),
    }));

/** Adds the verdict after the name, and makes the ready count plain text. */
function withHealth([name, ...rest], kind, verdicts) {
  const verdictOf = (row) => verdicts.find(kind.kind, row.object.metadata);
  const health = { name: 'Health', text: (row) => verdictText(verdictOf(row)), cell: (row) => verdictOf(row) && verdictState(verdictOf(row)) };

  return [name, health, ...rest.map((column) => (column.name === 'Ready' ? { ...column, cell: undefined } : column))];
}

export function kindPage({ frame, signal, namespace }, kind) {
  const scope = kind.namespaced ? namespace : '';
  const events = kind.resource === 'events';
  const grid = new Grid({
    label: plural(kind),
    signal,
    href: (row) =>
      row.expired ? href(kind, row.object.metadata.namespace) : href(kind, row.object.metadata.namespace, row.object.metadata.name),
    empty: `No ${plural(kind)}${scope ? ` in ${scope}` : ''}.`,
    sort: events ? { by: 'Last Seen', down: false } : { by: 'Name', down: false },
  });
  const note = h('span.count');
  const verdicts = isWorkload(kind) && kind.group === 'apps' && new Verdicts(scope, signal, () => grid.refresh());
  let definitions = null;
  let older = [];
  const changed = (live) => {
    if (live.columns !== definitions && live.columns.length) {
      definitions = live.columns;
      grid.columns = columns(definitions, kind.namespaced && !scope);
      if (verdicts) grid.columns = withHealth(grid.columns, kind, verdicts);
      if (events) grid.columns = grid.columns.map((column) => ({ ...column, ...EVENT_COLUMNS[column.name] }));
      if (!kind.group && kind.resource === 'persistentvolumes')
        grid.columns = [...grid.columns.filter(({ name }) => !HIDDEN_VOLUME_COLUMNS.includes(name)), ...VOLUME_COLUMNS];
    }
    put(note, listStatus(live, kind.kind, plural(kind)));

    // The history can arrive before the list, which defines the columns.
    const expired = definitions ? expiredRows(older, live) : [];
    grid.set(
      [...rows(live), ...expired],
      live.phase === 'denied' ? listError(live.error, kind, scope) : live.phase === 'loading' ? 'Loading…' : null,
    );
  };
  const live = new Live(pathOf(kind, scope), { signal, changed, watched: kind.verbs.includes('watch') });
  if (events)
    fetchHistory({ namespace: scope }, signal).then((found) => {
      older = found;
      live.emit();
    });
  const head = h('header.title', h('h1', plural(kind)), kind.group && h('span.quiet', `${kind.group}/${kind.version}`), h('span.space'));
  permissions(scope).then((allowed) => {
    if (kind.verbs.includes('create') && !events && allowed('create', kind))
      head.append(button(`New ${kind.kind}`, () => editNew(frame, kind)));
  });
  return h('div.page.fills', head, filter(grid, note), grid.element);
}

export function allKindsPage({ signal, namespace }) {
  const grid = new Grid({ label: 'All kinds', signal, href: (row) => href(row.kind) });
  grid.columns = [
    { name: 'Kind', text: (row) => row.kind.kind },
    { name: 'Group', text: (row) => row.kind.group || 'core', grows: true },
    { name: 'Versions', text: (row) => row.kind.versions.join(', '), narrow: false },
    { name: 'Short names', text: (row) => row.kind.short.join(', '), narrow: false },
    { name: 'Scope', text: (row) => (row.kind.namespaced ? 'namespace' : 'cluster'), narrow: false },
    { name: 'Custom', text: (row) => (isCustom(row.kind) ? 'yes' : ''), narrow: false },
    { name: 'List access', text: (row) => (row.allowed ? 'allowed' : 'forbidden') },
  ];
  permissions(namespace).then((allowed) => {
    grid.set(
      listed().map((kind) => ({ id: `${kind.group}/${kind.resource}`, kind, keywords: kind.resource, allowed: allowed('list', kind) })),
    );
  });
  return h('div.page.fills', h('header.title', h('h1', 'All kinds')), filter(grid), grid.element);
}
