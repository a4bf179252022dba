// The frame around every page: navigation, routing, the namespace selector and the outage panel.

import { button, throttle, h, put } from './dom.js';
import { discover, href, isCustom, listed, permissions, findKind, plural } from './kinds.js';
import { Live } from './live.js';
import { palette } from './palette.js';
import { compare } from './format.js';
import { editNew } from './create.js';
import { allKindsPage, kindPage } from './lists.js';
import { networkPage } from './network.js';
import { objectPage } from './object.js';
import { Outage } from './outage.js';
import { overview } from './overview.js';
import { workloads } from './workloads.js';

const THEME_KEY = 'mesh.theme';
const NAMESPACE_KEY = 'mesh.namespace';

/** The navigation menu: the most used kinds, by section. */
const MENU = [
  [
    'Workloads',
    [
      ['', 'pods'],
      ['apps', 'deployments'],
      ['apps', 'statefulsets'],
      ['apps', 'daemonsets'],
      ['batch', 'jobs'],
      ['batch', 'cronjobs'],
    ],
  ],
  [
    'Network',
    [
      ['', 'services'],
      ['networking.k8s.io', 'ingresses'],
      ['gateway.networking.k8s.io', 'httproutes'],
      ['networking.k8s.io', 'networkpolicies'],
    ],
  ],
  [
    'Configuration',
    [
      ['', 'configmaps'],
      ['', 'secrets'],
      ['autoscaling', 'horizontalpodautoscalers', 'Autoscalers'],
    ],
  ],
  [
    'Storage',
    [
      ['', 'persistentvolumeclaims', 'Volume claims'],
      ['', 'persistentvolumes', 'Volumes'],
    ],
  ],
  [
    'Cluster',
    [
      ['', 'nodes'],
      ['', 'namespaces'],
      ['', 'events'],
      ['apiextensions.k8s.io', 'customresourcedefinitions', 'CRDs'],
    ],
  ],
];

/** Maximum number of custom kinds in the menu. The rest are on the "All kinds" page. */
const MAX_CUSTOM_KINDS = 12;

/** Switches to the next theme: system, light or dark. */
export function nextTheme() {
  const order = ['', 'light', 'dark'];
  const next = order[(order.indexOf(localStorage.getItem(THEME_KEY) || '') + 1) % order.length];
  next ? localStorage.setItem(THEME_KEY, next) : localStorage.removeItem(THEME_KEY);
  theme();
}

function theme() {
  const chosen = localStorage.getItem(THEME_KEY) || '';
  document.documentElement.dataset.theme = chosen;
  document.querySelectorAll('.theme').forEach((one) => {
    put(one, { '': 'Auto', light: 'Light', dark: 'Dark' }[chosen]);
    one.title = 'Theme: system, light or dark';
  });
}

/** Decodes a URL segment. A malformed one is returned unchanged. */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

export const savedNamespace = () => sessionStorage.getItem(NAMESPACE_KEY) ?? '';
export const saveNamespace = (namespace) => sessionStorage.setItem(NAMESPACE_KEY, namespace);

export class Frame {
  namespaces = [];
  lifetime = new AbortController();

  /** `namespace` is the selected namespace, or empty for all. `leave` signs the user out. */
  constructor(user, namespace, leave) {
    Object.assign(this, { user, namespace, leave });
    this.menu = h('nav', { 'aria-label': 'Kinds' });
    this.main = h('main', { id: 'main', tabindex: '-1' });
    this.namespaceOptions = h('datalist', { id: 'namespaces' });
    this.chooser = h('input.namespace', {
      'aria-label': 'Namespace',
      list: 'namespaces',
      placeholder: 'all namespaces',
      autocomplete: 'off',
      spellcheck: 'false',
      value: this.namespace,
      type: 'search',
      onchange: () => this.choose(this.chooser.value.trim()),
      onsearch: () => this.choose(this.chooser.value.trim()),
      // Select the text, so that typing replaces it and the list can offer all namespaces.
      onfocus: () => this.chooser.select(),
    });
    const { signal } = this.lifetime;
    const content = h('div.content', new Outage(this, signal).panel, this.main);
    document.body.append(this.bar(), h('div.below', this.menu, content), this.namespaceOptions);
    theme();
    window.addEventListener('hashchange', () => this.go(), { signal });
    document.addEventListener('keydown', (event) => this.key(event), { signal });
    this.follow();
    this.go();
  }

  close() {
    this.lifetime.abort();
    this.page?.abort();
  }

  bar() {
    const open = button('☰', () => document.body.classList.toggle('menu'), { kind: 'bare.opens', title: 'Kinds', 'aria-label': 'Kinds' });
    const search = button(['Search', h('kbd', '/')], () => palette(this), { kind: 'search' });
    const out = button('Sign out', () => this.leave(), { kind: 'bare' });
    const name = this.user.username.replace(/^system:serviceaccount:/, '');
    const userMenu = h(
      'details.who',
      h('summary', { title: this.user.username }, name),
      h('div.sheet', h('p', this.user.username), h('p.quiet', (this.user.groups || []).join(', ')), out),
    );
    return h(
      'header.bar',
      open,
      h('a.home', { href: '#/' }, h('img', { src: 'icon.svg', alt: '', width: 20, height: 20 }), 'Mesh'),
      this.chooser,
      search,
      h('span.space'),
      button('Create', () => editNew(this), { kind: 'create' }),
      button('', nextTheme, { kind: 'bare.theme' }),
      userMenu,
    );
  }

  /** Watches namespaces and CustomResourceDefinitions to keep the selector and the menu current. */
  follow() {
    const { signal } = this.lifetime;
    new Live('/api/v1/namespaces', {
      signal,
      changed: (live) => {
        this.namespaces = [...live.items.values()].map((row) => row.object.metadata.name).sort(compare);
        put(
          this.namespaceOptions,
          this.namespaces.map((name) => h('option', { value: name })),
        );
      },
    });
    let first = true;
    const refresh = throttle(
      async () => {
        if (!first) await discover().catch(() => {});
        first = false;
        this.fillMenu();
      },
      () => 300,
    );
    new Live('/apis/apiextensions.k8s.io/v1/customresourcedefinitions', { signal, changed: refresh });
    this.fillMenu();
  }

  async fillMenu() {
    const allowed = await permissions(this.namespace);
    const item = (kind, label) =>
      kind &&
      allowed('list', kind) &&
      h('a', { href: href(kind), 'data-kind': `${kind.group}/${kind.resource}`, title: kind.kind }, label || plural(kind));
    const sections = MENU.map(([name, kinds]) => [
      name,
      kinds.map(([group, resource, label]) => item(findKind(group, resource), label)).filter(Boolean),
    ]);
    const custom = listed().filter(isCustom);
    sections.push([
      'Custom',
      custom
        .slice(0, MAX_CUSTOM_KINDS)
        .map((kind) => item(kind))
        .filter(Boolean),
    ]);
    put(
      this.menu,
      h('a', { href: '#/', 'data-kind': 'overview' }, 'Overview'),
      h('a', { href: '#/workloads', 'data-kind': 'workloads' }, 'All workloads'),
      h('a', { href: '#/network', 'data-kind': 'network' }, 'Network map'),
      sections.filter(([, items]) => items.length).map(([name, items]) => [h('h2', name), items]),
      h('h2', 'More'),
      h('a', { href: '#/kinds', 'data-kind': 'kinds' }, 'All kinds'),
    );
    this.mark();
  }

  mark() {
    this.menu.querySelectorAll('a').forEach((a) => {
      if (a.dataset.kind === this.here) a.setAttribute('aria-current', 'page');
      else a.removeAttribute('aria-current');
    });
  }

  setNamespace(namespace) {
    this.namespace = namespace;
    this.chooser.value = namespace;
    saveNamespace(namespace);
    this.fillMenu();
  }

  choose(namespace) {
    if (namespace === this.namespace) return;
    this.setNamespace(namespace);
    // An object's page does not depend on the selected namespace, so go to its list.
    const parts = location.hash.split('/');
    if (parts[1] === 'k' && parts.length > 4) location.hash = parts.slice(0, 4).join('/');
    else this.go();
  }

  /** Shows the page for the current URL. */
  go() {
    this.page?.abort();
    this.page = new AbortController();
    document.body.classList.remove('menu');
    document.querySelectorAll('dialog[open]').forEach((one) => one.close());
    const [, page = '', ...rest] = location.hash.split('/').map(decoded);
    // A link to a list can select a namespace: `#/k/GROUP/RESOURCE/NAMESPACE`.
    if (page === 'k' && rest.length === 3) {
      this.setNamespace(rest.pop());
      history.replaceState(null, '', location.hash.slice(0, location.hash.lastIndexOf('/')));
    }
    const context = { frame: this, signal: this.page.signal, namespace: this.namespace };
    put(this.main);
    // Move the focus to the new page, unless the user is typing.
    if (!document.activeElement?.matches('input, textarea')) this.main.focus({ preventScroll: true });
    const title = this.render(page, rest, context);
    document.title = title ? `${title} – Mesh` : 'Mesh';
    this.mark();
  }

  render(page, [group, resource, namespace, name, tab, ...rest], context) {
    this.here = page || 'overview';
    const show = (element) => put(this.main, element);
    if (page === 'workloads') return show(workloads(context)) && 'Workloads';
    if (page === 'network') return show(networkPage(context)) && 'Network map';
    if (page === 'kinds') return show(allKindsPage(context)) && 'All kinds';
    if (page !== 'k') return show(overview(context)) && '';
    const kind = findKind(group, resource);
    this.here = `${group === 'core' ? '' : group}/${resource}`;
    if (!kind) return show(h('div.page', h('h1', resource), h('p.empty', 'This cluster has no such kind.'))) && resource;
    if (!name) return show(kindPage(context, kind)) && plural(kind);
    return show(objectPage(context, kind, kind.namespaced ? namespace : '', name, tab, rest)) && name;
  }

  key(event) {
    const typing = event.target.closest?.('input, textarea, select, .terminal, [contenteditable]');
    if ((event.key === 'k' && (event.ctrlKey || event.metaKey)) || (event.key === '/' && !typing)) {
      event.preventDefault();
      palette(this);
    }
    if (event.key === 'Escape' && !typing && !document.querySelector('dialog[open]')) this.up();
    if (event.key.startsWith('Arrow') && [document.body, this.main].includes(event.target)) this.main.querySelector('.grid')?.focus();
  }

  /** Navigates up: from an object to its list, and from a list to the overview. */
  up() {
    const parts = location.hash.split('/');
    location.hash = parts.length > 4 ? parts.slice(0, 4).join('/') : '#/';
  }
}
