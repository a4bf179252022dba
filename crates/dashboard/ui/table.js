// Converts the API server's Table responses into Grid columns and rows. Works for any kind, including custom resources.

import { MAX_OBJECTS } from './live.js';
import { h, state } from './dom.js';
import { ago, count, level, seconds, share } from './format.js';

const AGES = ['Age', 'Last Schedule', 'First Seen', 'Last Seen'];

/** Columns whose values are rendered as statuses. */
const STATES = [
  'Status',
  'Phase',
  'State',
  'Ready',
  'Available',
  'Established',
  'Conditions',
  'Synced',
  'Healthy',
  'Health',
  'Sync Status',
  'Health Status',
  'Type',
];

/** The columns shown on a phone, in addition to the first. */
const NARROW = ['Status', 'Ready', 'Age', 'Phase', 'Reason', 'Completions', 'Desired', 'Type', 'Object'];

/** Columns that are shown even though `kubectl get` reserves them for `-o wide`. */
const WIDE = ['IP', 'Node', 'Internal-IP', 'Images', 'OS-Image'];

const shown = (cell) =>
  cell === null || cell === undefined || cell === '<none>' ? '' : Array.isArray(cell) ? cell.join(',') : String(cell);

function cellOf(column, name, hasStatus) {
  if (!STATES.includes(name) || (name === 'Ready' && hasStatus)) return undefined;
  return (row) => {
    const word = shown(row.cells[column]);
    if (!word) return '';
    const parts = share(word);
    if (parts) return state(parts, word);
    return name === 'Type' && !['Normal', 'Warning'].includes(word) ? word : state(word === 'Warning' ? 'bad' : level(word), word);
  };
}

/** Converts a Table's column definitions. If `namespaces` is set, adds a Namespace column. */
export function columns(definitions, namespaces) {
  // If there is a Status column, render Ready as a plain count.
  const hasStatus = definitions.some(({ name }) => name === 'Status');
  const all = definitions.flatMap((definition, at) => {
    const { name, type, priority, description } = definition;
    if (priority > 0 && !WIDE.includes(name)) return [];
    // Compute the age locally, so that it keeps advancing while the page is open.
    const created = (row) => row.object.metadata.creationTimestamp;
    const text = name === 'Age' ? (row) => ago(created(row)) : (row) => shown(row.cells[at]);
    const numbers = type === 'integer' || type === 'number';
    return {
      name,
      title: description,
      text,
      cell: cellOf(at, name, hasStatus),
      sort:
        name === 'Age'
          ? (row) => -Date.parse(created(row))
          : numbers
            ? (row) => Number(row.cells[at])
            : AGES.includes(name)
              ? (row) => seconds(row.cells[at])
              : undefined,
      end: at > 0 && (numbers || AGES.includes(name)),
      widest: name === 'Message' ? 120 : undefined,
      least: name === 'Age' ? 6 : 0,
      grows: ['Message', 'Images', 'Selector', 'Hosts'].includes(name),
      narrow: at === 0 || (NARROW.includes(name) && !(name === 'Ready' && hasStatus)),
    };
  });
  const namespaceColumn = { name: 'Namespace', text: (row) => row.object.metadata.namespace || '', narrow: false };
  return namespaces ? [all[0], namespaceColumn, ...all.slice(1)] : all;
}

/** Returns the rows of a Live list. An unchanged row keeps its identity, so that it is not rendered again. */
export function rows(live) {
  const all = [];
  for (const [id, row] of live.items) {
    if (!row.id) {
      const { namespace, labels } = row.object.metadata;
      row.id = id;
      row.keywords = [namespace, ...Object.entries(labels || {}).map(([k, v]) => `${k}=${v}`)].join(' ');
    }
    all.push(row);
  }
  return all;
}

/** Describes a list: how many objects it has, and whether it is current. */
export function listStatus(live, one, many) {
  if (live.phase === 'denied') return '';
  const number = count(live.items.size, one, many);
  if (live.more) return `showing the first ${MAX_OBJECTS.toLocaleString('en')}; choose a namespace to see the others`;
  if (live.phase === 'loading') return live.items.size ? `${number} so far…` : 'loading…';
  return live.phase === 'stale' ? h('span.stale', `${number} (out of date)`) : number;
}
