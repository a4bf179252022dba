// Replaces the page while its server is down, and links to the same page on the other voters.
// @ts-check

import { connection, sessionToken } from './api.js';
import { button, h, put, state } from './dom.js';
import { ago, compare } from './format.js';
import { Polled } from './polled.js';

/** @typedef {{ name: string, urls: string[] }} Server */

/** How often the list of servers is polled, in milliseconds. It cannot be loaded once it is needed. */
const POLL_INTERVAL = 15000;

/** @type {(server: Server) => boolean} */
const servesThisPage = (server) => server.urls.some((url) => new URL(url).origin === location.origin);

export class Outage {
  age = h('span.number');
  panel = h('section.outage', { hidden: true });

  /** @param {{ namespace: string }} frame @param {AbortSignal} signal */
  constructor(frame, signal) {
    this.frame = frame;
    /** @type {Polled<{ servers?: Server[] }>} */
    this.servers = new Polled('/mesh/v1/servers', { interval: POLL_INTERVAL, signal, changed: () => {} });

    connection.addEventListener('probe', () => this.update(), { signal });
    connection.addEventListener('change', () => this.update(), { signal });
    window.addEventListener('hashchange', () => connection.isDown && this.draw(), { signal });
    signal.addEventListener('abort', () => document.body.classList.remove('lost', 'outdated'));
  }

  update() {
    put(this.age, ago(new Date(connection.lastResponse).toISOString()));
    if (connection.isDown === !this.panel.hidden) return;

    this.panel.hidden = !connection.isDown;
    document.body.classList.toggle('lost', connection.isDown);
    document.body.classList.remove('outdated');
    if (connection.isDown) this.draw();
  }

  draw() {
    const all = this.servers.value?.servers ?? [];
    const others = all.filter((server) => !servesThisPage(server)).sort((a, b) => compare(a.name, b.name));
    const name = all.find(servesThisPage)?.name ?? location.host;
    const time = new Date(connection.lastResponse).toLocaleTimeString('en-GB');

    // The page stays in the document, because it may hold the last lines of a log or an unsaved edit.
    const isShown = document.body.classList.contains('outdated');
    const toggle = () => {
      document.body.classList.toggle('outdated');
      this.draw();
      this.panel.querySelector('button').focus();
    };

    put(
      this.panel,
      h('h1', h('span', { role: 'alert' }, state('bad', `${name} does not respond`))),
      h('p', 'This page gets its data from that node, so the state of the cluster is unknown. The last response was ', this.age, ' ago.'),
      others.length > 0 ? this.drawLinks(others) : h('p', 'No other node is known. Run ', h('code', 'mesh status'), ' on any node.'),
      h('p.quiet', `The page resumes by itself when ${location.host} responds.`),
      button(`${isShown ? 'Hide' : 'Show'} the outdated page from ${time}`, toggle),
    );
  }

  /** @param {Server[]} servers */
  drawLinks(servers) {
    const link = (/** @type {string} */ name, /** @type {string} */ url) =>
      h('a', { href: this.urlOn(url, null), onclick: (event) => this.follow(event, url) }, h('strong', name), new URL(url).host);

    return [
      h('h2', sessionToken() ? 'Open this page on another node' : 'Sign in on another node, and return to this page'),
      h(
        'div.servers',
        servers.map(({ name, urls }) => urls.map((url) => link(name, url))),
      ),
    ];
  }

  /** Adds the token only on a click, so that a copied link does not contain it. @param {MouseEvent} event @param {string} server */
  follow(event, server) {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    location.assign(this.urlOn(server, sessionToken()));
  }

  /** Returns the URL of the current page on a server. `takeLink` in main.js reads it. @param {string} server @param {string | null} token */
  urlOn(server, token) {
    const url = new URL('/ui/', server);
    if (this.frame.namespace) url.searchParams.set('namespace', this.frame.namespace);
    if (token) url.searchParams.set('page', location.hash.slice(1));
    url.hash = token ? `token=${token}` : location.hash;
    return url.href;
  }
}
