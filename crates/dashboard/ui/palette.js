// Quick search for pages, kinds, namespaces, objects and actions. Opens with `/`.

import { json, pathOf, query } from './api.js';
import { dialog } from './dialog.js';
import { h, put } from './dom.js';
import { href, isCustom, listed, permissions, findKind, plural } from './kinds.js';
import { editNew } from './create.js';
import { nextTheme } from './frame.js';

/** The kinds whose objects can be found by name. */
const SEARCHED = [
  ['', 'pods'],
  ['apps', 'deployments'],
  ['apps', 'statefulsets'],
  ['apps', 'daemonsets'],
  ['batch', 'cronjobs'],
  ['', 'services'],
  ['', 'nodes'],
  ['', 'configmaps'],
  ['', 'secrets'],
  ['networking.k8s.io', 'ingresses'],
];

/** Maximum number of objects fetched per kind, and of results shown. */
const MAX_OBJECTS = 2000;
const MAX_RESULTS = 60;

/** How long object names are cached, in milliseconds. */
const CACHE_TIME = 20000;

const NAMES = 'application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1';

let cache = { at: 0 };

async function names(namespace) {
  if (cache.namespace === namespace && Date.now() - cache.at < CACHE_TIME) return cache.found;
  const allowed = await permissions(namespace);
  const searchable = SEARCHED.map(([group, resource]) => findKind(group, resource)).filter((kind) => kind && allowed('list', kind));
  const read = async (kind) => {
    const list = await json(pathOf(kind, namespace) + query({ limit: MAX_OBJECTS }), { accept: NAMES });
    return list.items.map(({ metadata }) => ({
      label: metadata.name,
      where: metadata.namespace,
      kind: kind.kind,
      go: () => (location.hash = href(kind, metadata.namespace, metadata.name)),
    }));
  };
  const found = (await Promise.all(searchable.map((kind) => read(kind).catch(() => [])))).flat();
  cache = { at: Date.now(), namespace, found };
  return found;
}

function staticEntries(frame) {
  const pages = [
    ['Overview', '#/'],
    ['All workloads', '#/workloads'],
    ['Network map', '#/network'],
    ['All kinds', '#/kinds'],
  ];
  return [
    ...pages.map(([label, hash]) => ({ label, kind: 'page', go: () => (location.hash = hash) })),
    ...listed().map((kind) => ({
      label: plural(kind),
      aliases: [...kind.short, kind.resource].join(' '),
      where: isCustom(kind) ? kind.group : '',
      kind: 'kind',
      go: () => (location.hash = href(kind)),
    })),
    { label: 'All namespaces', kind: 'namespace', go: () => frame.choose('') },
    ...frame.namespaces.map((name) => ({ label: name, kind: 'namespace', go: () => frame.choose(name) })),
    { label: 'Create from YAML', kind: 'action', go: () => editNew(frame) },
    { label: 'Switch theme', kind: 'action', go: nextTheme },
    { label: 'Sign out', kind: 'action', go: () => frame.leave() },
  ];
}

/** Ranks an entry; lower is better. An exact name beats a prefix, which beats a substring. Returns `null` if a term does not match. */
function rank(entry, terms) {
  const name = entry.label.toLowerCase();
  const all = `${name} ${entry.aliases || ''} ${entry.where || ''} ${entry.kind}`.toLowerCase();
  if (!terms.every((term) => all.includes(term))) return null;
  const [first] = terms;
  const short = (entry.aliases || '').split(' ').includes(first);
  return (
    (name === first || short ? 0 : name.startsWith(first) ? 1 : name.includes(first) ? 2 : 3) +
    (['kind', 'page'].includes(entry.kind) ? 0 : 0.5)
  );
}

export function palette(frame) {
  if (document.querySelector('dialog.palette')) return;
  let at = 0;
  let found = [];
  let objects = [];
  const input = h('input', {
    type: 'search',
    role: 'combobox',
    'aria-expanded': 'true',
    'aria-controls': 'found',
    'aria-label': 'Search',
    placeholder: 'Search by name, kind or namespace…',
    autocomplete: 'off',
    spellcheck: 'false',
  });
  const list = h('ul', { id: 'found', role: 'listbox' });
  const close = dialog('Search', (_, element) => (element.classList.add('palette'), [input, list]));
  const take = (entry) => (close(), entry?.go());
  const select = (to) => {
    at = Math.max(0, Math.min(found.length - 1, to));
    [...list.children].forEach((item, index) => item.setAttribute('aria-selected', String(index === at)));
    list.children[at]?.scrollIntoView({ block: 'nearest' });
    input.setAttribute('aria-activedescendant', `found-${at}`);
  };
  const show = () => {
    const terms = input.value.toLowerCase().split(/\s+/).filter(Boolean);
    const all = [...staticEntries(frame), ...(terms.length ? objects : [])];
    const ranked = all.map((entry) => [terms.length ? rank(entry, terms) : 0, entry]).filter(([score]) => score !== null);
    found = ranked
      .sort(([a], [b]) => a - b)
      .slice(0, MAX_RESULTS)
      .map(([, entry]) => entry);
    const item = (entry, index) =>
      h(
        'li',
        { id: `found-${index}`, role: 'option', onclick: () => take(entry) },
        h('span', entry.label),
        h('span.quiet', [entry.where, entry.kind].filter(Boolean).join(' · ')),
      );
    put(list, found.length ? found.map(item) : h('li.quiet', 'No results.'));
    select(0);
  };
  input.addEventListener('input', show);
  input.addEventListener('keydown', (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1, PageDown: 10, PageUp: -10 }[event.key];
    if (step) {
      event.preventDefault();
      select(at + step);
    } else if (event.key === 'Enter') {
      event.preventDefault();
      take(found[at]);
    }
  });
  show();
  input.focus();
  names(frame.namespace).then((all) => {
    objects = all;
    if (input.isConnected && input.value) show();
  });
}
