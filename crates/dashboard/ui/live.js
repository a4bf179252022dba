// A live list: fetched in pages, then kept current by a watch.
// Spec: https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes

import { ApiError, Unreachable, connection, json, lines, query, request, whileConnected } from './api.js';
import { throttle } from './dom.js';

/** The page size of a list request. */
const PAGE_SIZE = 500;

/** Maximum number of objects that are loaded. Beyond that, the user should choose a namespace. */
export const MAX_OBJECTS = 20000;

/** Above this many objects, updates are batched for longer. */
const LARGE_LIST = 1000;

/** How often a kind that cannot be watched is listed again, in milliseconds. */
const POLL_INTERVAL = 10000;

/** The watch timeout in seconds. Jitter is added, so that watches do not all end together. */
const WATCH_SECONDS = 240;

/** Returns the retry delay in milliseconds: exponential backoff with jitter. */
const backoff = (failures) => Math.min(500 * 2 ** failures, 5000) * (0.7 + Math.random() * 0.6);

export const TABLE = 'application/json;as=Table;g=meta.k8s.io;v=v1,application/json';

const idOf = (object) => object.metadata.uid || `${object.metadata.namespace}/${object.metadata.name}`;

/** Holds Table rows (`table: true`) or objects, by UID. `phase` is `loading`, `live`, `stale` or `denied`. */
export class Live {
  items = new Map();
  columns = [];
  phase = 'loading';
  error = null;
  more = false;

  /** Set `watched: false` for a kind that can only be polled, such as resource metrics. */
  constructor(path, { table = true, select = {}, watched = true, changed, signal }) {
    Object.assign(this, { path, table, select, watched, signal });
    // Sorting thousands of rows is slow, so report changes to a large list less often.
    this.emit = throttle(
      () => signal.aborted || changed(this),
      () => (this.items.size > LARGE_LIST ? 400 : 0),
    );
    this.run();
  }

  get accept() {
    return this.table ? TABLE : 'application/json';
  }

  async run() {
    let failures = 0;
    let version = null;
    while (!this.signal.aborted) {
      try {
        version ??= await this.list();
        this.setPhase('live');
        failures = 0;
        if (this.watched) version = await this.watch(version);
        else version = await this.sleep(POLL_INTERVAL);
      } catch (error) {
        if (this.signal.aborted) return;
        if (error.code === 410) {
          version = null;
          continue;
        }
        if ([401, 403, 404, 405].includes(error.code)) {
          // Retry occasionally: the permission may be granted, or the kind may be defined.
          this.items.clear();
          this.setPhase('denied', error);
          version = null;
          await this.sleep(15000);
          continue;
        }
        this.setPhase(this.phase === 'loading' ? 'loading' : 'stale', error);
        await this.sleep(backoff(failures++));
      }
    }
  }

  setPhase(phase, error = null) {
    if (phase === this.phase && phase !== 'denied' && !error) return;
    Object.assign(this, { phase, error });
    this.emit();
  }

  /** Waits for the given time, or until the server is reachable again. */
  sleep(milliseconds) {
    return new Promise((resolve) => {
      const over = () => {
        clearTimeout(timer);
        connection.removeEventListener('change', back);
        resolve();
      };
      const back = () => connection.lost || over();
      const timer = setTimeout(over, milliseconds);
      connection.addEventListener('change', back);
      this.signal.addEventListener('abort', over, { once: true });
    });
  }

  async list() {
    const found = new Map();
    let from = '';
    let version;
    do {
      const path = this.path + query({ ...this.select, limit: PAGE_SIZE, continue: from });
      const page = await json(path, { accept: this.accept, signal: this.signal });
      this.isTable = page.kind === 'Table';
      if (this.isTable) this.columns = page.columnDefinitions;
      // The items of a built-in list have no type of their own.
      const withType = (item) => ({ apiVersion: page.apiVersion, kind: page.kind.replace(/List$/, ''), ...item });
      for (const one of (this.isTable ? page.rows : page.items?.map(withType)) || []) found.set(idOf(this.isTable ? one.object : one), one);
      version = page.metadata.resourceVersion;
      from = page.metadata.continue;
      // Show the first pages without waiting for the rest.
      if (from && this.phase === 'loading') {
        this.items = new Map(found);
        this.emit();
      }
    } while (from && found.size < MAX_OBJECTS);
    this.more = Boolean(from);
    this.items = found;
    this.emit();
    return version;
  }

  /** Applies events until the watch ends. Returns the resource version to resume from. */
  async watch(version) {
    const options = { watch: 1, allowWatchBookmarks: true, timeoutSeconds: Math.round(WATCH_SECONDS * (1 + Math.random() / 4)) };
    const controller = whileConnected(this.signal);
    try {
      const path = this.path + query({ ...this.select, ...options, resourceVersion: version });
      const response = await request(path, { accept: this.accept, signal: controller.signal });
      for await (const events of lines(response, controller.signal)) {
        for (const event of events) if (event) version = this.apply(JSON.parse(event)) || version;
      }
      if (controller.signal.aborted && !this.signal.aborted) throw new Unreachable('the connection was lost');
      return version;
    } finally {
      controller.abort();
    }
  }

  apply({ type, object }) {
    if (type === 'ERROR') throw new ApiError(object.code, object);
    const rows = object.kind === 'Table' ? object.rows || [] : [object];
    if (type === 'BOOKMARK') return object.metadata.resourceVersion || rows[0]?.object?.metadata.resourceVersion;
    let version = object.metadata?.resourceVersion;
    for (const row of rows) {
      const subject = object.kind === 'Table' ? row.object : row;
      if (type === 'DELETED') this.items.delete(idOf(subject));
      else this.items.set(idOf(subject), row);
      version = subject.metadata.resourceVersion || version;
    }
    this.emit();
    return version;
  }
}

/** Watches one object. `changed` receives `null` if it does not exist. */
export function follow(path, name, { watched, changed, signal }) {
  return new Live(path, {
    table: false,
    watched,
    select: { fieldSelector: `metadata.name=${name}` },
    signal,
    changed: (live) => changed([...live.items.values()][0] ?? null, live),
  });
}
