// Building blocks for the kind-specific sections of an object's page.
// @ts-check

import { h, put } from './dom.js';
import { ago } from './format.js';
import { findKind, href } from './kinds.js';

/** Maximum number of rows in a table. */
const MAX_ROWS = 100;

export const quiet = (text) => h('span.quiet', text);

/** Renders a time as an age. */
export const timeAgo = (time) => (time ? h('span.number', { title: time }, `${ago(time)} ago`) : null);

export const objectLink = (group, resource, namespace, name) => h('a', { href: href(findKind(group, resource), namespace, name) }, name);

/** Renders an object's entries as names and values, except those without a value. */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value);
  const entries = present.map(([name, value]) => [h('dt', name), h('dd', value)]);
  return h('dl.facts', entries);
}

/** Renders a row for each item. `cellsOf` returns an item's cells. */
export function table(headings, items, cellsOf) {
  const head = headings.map((text) => h('th', { scope: 'col' }, text));
  const rows = items.slice(0, MAX_ROWS).map((item) => h('tr', ...cellsOf(item).map((cell) => h('td', cell))));

  return h(
    'div.scrolls',
    h('table', h('thead', h('tr', head)), h('tbody', rows)),
    items.length > MAX_ROWS && h('p.quiet', `Showing ${MAX_ROWS} of ${items.length}.`),
  );
}

/** Renders a section again whenever the page's object changes. The signal that `render` receives then aborts. */
export function perVersion(page, render) {
  const section = h('section.details');
  let version;
  let controller;

  const draw = () => {
    if (version === page.object.metadata.resourceVersion) return;
    version = page.object.metadata.resourceVersion;

    controller?.abort();
    controller = new AbortController();
    put(section, render(page.object, AbortSignal.any([page.signal, controller.signal])));
  };

  page.listeners.add(draw);
  draw();
  return section;
}

/** Explains why a Live list has no items to show, or returns `null` if it was loaded. */
export function unavailable(live, resource) {
  if (live.error?.code === 403) return quiet(`You do not have permission to list ${resource}.`);
  if (live.error) return h('span.stale', `Cannot load ${resource}: ${live.error.message}`);
  return live.phase === 'loading' ? quiet('Loading…') : null;
}
