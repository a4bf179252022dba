// The server's verdict on each workload, which `mesh status` shows too.
// @ts-check

import { query } from './api.js';
import { h, state, withCode } from './dom.js';
import { compare } from './format.js';
import { byObject, href } from './kinds.js';
import { causeStep } from './next_step.js';
import { Polled } from './polled.js';

/**
 * @typedef {object} Application
 * @property {string} namespace
 * @property {string} kind
 * @property {string} name
 * @property {keyof typeof LEVELS} state
 * @property {number} serving
 * @property {number} desired
 * @property {{ layer: string, object: string, message: string, suggestedFix: string } | null} cause
 */

/** The polling interval in milliseconds. */
const POLL_INTERVAL = 3000;

/** Maximum number of applications on the overview. */
const MAX_LISTED = 12;

const LEVELS = { down: 'bad', degraded: 'wait', progressing: 'wait', up: 'ok', idle: 'done' };

/** The kinds that can have a verdict, and their API versions. */
const API_VERSIONS = {
  CronJob: 'batch/v1',
  DaemonSet: 'apps/v1',
  Deployment: 'apps/v1',
  Job: 'batch/v1',
  Pod: 'v1',
  ReplicaSet: 'apps/v1',
  ReplicationController: 'v1',
  StatefulSet: 'apps/v1',
};

/** @type {(kind: { group: string, version: string, kind: string }) => boolean} */
export const isWorkload = ({ group, version, kind }) => API_VERSIONS[kind] === (group ? `${group}/${version}` : version);

/** Returns the node that keeps an application from working, if one does. @type {(app?: Application) => string | null} */
export const failingNodeOf = (app) => (app?.cause?.layer === 'node' ? app.cause.object.replace(/^Node /, '') : null);

/** The verdicts of one namespace, or of all. */
export class Verdicts {
  /** @type {Map<string, Application>} */
  byName = new Map();

  /**
   * @param {string} namespace
   * @param {AbortSignal} signal
   * @param {() => void} changed
   */
  constructor(namespace, signal, changed) {
    let previous = '';
    const index = () => {
      // An old verdict is dropped, because it would call an application up that may be down.
      const all = this.source.phase === 'live' ? this.source.value.applications : [];
      const current = JSON.stringify([this.source.phase, all]);
      if (current === previous) return;

      previous = current;
      this.byName = new Map(all.map((app) => [`${app.kind}/${app.namespace}/${app.name}`, app]));
      changed();
    };

    /** @type {Polled<{ applications: Application[] }>} */
    this.source = new Polled(`/mesh/v1/applications${query({ namespace })}`, { interval: POLL_INTERVAL, signal, changed: index });
  }

  /** @type {(kind: string, metadata: { namespace: string, name: string }) => Application | undefined} */
  find(kind, { namespace, name }) {
    return this.byName.get(`${kind}/${namespace}/${name}`);
  }

  /** Returns the applications that are down, and then those that are degraded. */
  failing() {
    const sorted = [...this.byName.values()].sort((a, b) => compare(a.name, b.name));
    return ['down', 'degraded'].flatMap((wanted) => sorted.filter((app) => app.state === wanted));
  }

  /** Explains why there are no verdicts. Returns `null` if there are, or while they load. */
  whyUnknown() {
    const { phase, error } = this.source;
    if (phase === 'live' || phase === 'loading') return null;
    if (error?.code === 403) return 'Health is unknown: you do not have permission to list pods here. Choose another namespace.';
    return `Health is unknown: ${error?.message ?? 'the server does not respond'}.`;
  }
}

/** @type {(app?: Application) => string} */
export function verdictText(app) {
  if (!app) return '';
  return app.state === 'idle' ? 'idle' : `${app.state} ${app.serving}/${app.desired}`;
}

/** @type {(app: Application) => HTMLElement} */
export const verdictState = (app) =>
  state(LEVELS[app.state] ?? 'none', verdictText(app), app.cause?.message ?? `${app.serving} of ${app.desired} pods are serving`);

/** Renders the first cause and its fix, if there is one. @type {(app?: Application) => HTMLElement | null} */
export function verdictCause(app) {
  if (!app?.cause) return null;

  return h('div.cause', withCode(app.cause.message), app.cause.suggestedFix && causeStep(app.cause));
}

/** @type {(app: Application) => HTMLElement} */
export function applicationLink({ kind, namespace, name }) {
  const served = byObject(API_VERSIONS[kind] ?? '', kind);
  return h('a', { href: served && href(served, namespace, name), title: `${kind} in ${namespace}` }, name);
}

/** Renders the overview's section. @type {(verdicts: Verdicts) => unknown[]} */
export function applicationsSection(verdicts) {
  if (verdicts.source.phase !== 'live') return [h('h2', 'Applications'), h('p.quiet', verdicts.whyUnknown() ?? 'Loading…')];

  const byState = Map.groupBy(verdicts.byName.values(), (app) => app.state);
  const counts = [...byState].map(([name, apps]) => `${apps.length} ${name}`);
  const failing = verdicts.failing();
  const item = (/** @type {Application} */ app) =>
    h('li', h('div.title', applicationLink(app), verdictState(app), h('span.quiet', `${app.kind} in ${app.namespace}`)), verdictCause(app));

  return [
    h('h2', 'Applications', h('span.count', counts.join(', '))),
    failing.length ? h('ul', failing.slice(0, MAX_LISTED).map(item)) : h('p.quiet', 'None is down or degraded.'),
    failing.length > MAX_LISTED && h('a', { href: '#/workloads' }, `and ${failing.length - MAX_LISTED} more`),
  ];
}
