// The log viewer: follows, searches and downloads the log of a pod or a workload. Lines are grouped in blocks that the browser skips when off screen.

import { lines, pathOf, query, request, Unreachable, whileConnected } from './api.js';
import { line, PLAIN } from './ansi.js';
import { notify } from './dialog.js';
import { button, throttle, h, put } from './dom.js';
import { findKind } from './kinds.js';
import { DOWNLOAD_LINES, downloadArchive, followArchive, podsOfWorkload } from './log_archive.js';
import { morph } from './morph.js';
import { count } from './format.js';

/** The number of lines loaded at first, kept at most, and in one block. */
const INITIAL_LINES = 2000;
const MAX_LINES = 20000;
const BLOCK_LINES = 200;

/** Milliseconds before a log stream that ended is requested again. */
const RETRY_INTERVAL = 2000;

const option = (name, text = name) => h('option', { value: name }, text);

/** Returns a pod's regular, init and ephemeral containers, in that order. */
export const containersOf = (pod) => [
  ...(pod.spec.containers || []),
  ...(pod.spec.initContainers || []),
  ...(pod.spec.ephemeralContainers || []),
];

function checkbox(text, checked, title) {
  const input = h('input', { type: 'checkbox', checked });
  return { input, label: h('label', { title }, input, ` ${text}`) };
}

const containerChoice = (...options) => h('select', { 'aria-label': 'Container' }, options);

/** Renders the log of one of a pod's containers. */
export function podLog({ object: pod, signal, rest: [container, mode] }) {
  const { namespace, name } = pod.metadata;
  const path = pathOf(findKind('core', 'pods'), namespace, name, 'log');
  const choice = containerChoice(containersOf(pod).map((one) => option(one.name)));
  if (container) choice.value = container;

  const previous = checkbox('Previous', mode === 'previous', 'Show the log from before the last restart');
  const archive = checkbox('Archive', false, 'Show all retained lines, including those of deleted pods with this name');
  previous.input.addEventListener('change', () => (archive.input.checked = false));
  archive.input.addEventListener('change', () => (previous.input.checked = false));

  const source = () => {
    if (archive.input.checked) return archived(async () => ({ namespace, pod: name, container: choice.value }), () => '');

    const options = { container: choice.value, previous: previous.input.checked };
    return {
      read: (view, signal) => follow({ path, view, ...options, signal }),
      download: async (timestamps) => (await request(path + query({ ...options, timestamps }), { accept: '*/*', signal })).blob(),
    };
  };
  return viewer({ name, choice, toggles: [previous.label, archive.label], source, signal });
}

/** Renders the retained log of all containers of a pod that no longer exists. */
export function deletedPodLog({ namespace, name, signal }) {
  const source = () => archived(async () => ({ namespace, pod: name }), ({ container }) => container);
  return viewer({ name, source, signal });
}

/** Renders the merged log of a workload's pods, including deleted ones. */
export function workloadLog({ object, name, signal }) {
  const template = object.spec.jobTemplate?.spec.template ?? object.spec.template;
  const names = containersOf(template).map((one) => one.name);
  const choice = containerChoice(option('', 'All containers'), ...names.map((one) => option(one)));

  const select = async (signal) => ({ ...(await podsOfWorkload(object, signal)), container: choice.value });
  const label = ({ pod, container }) => {
    // The name of a StatefulSet's pod is short, and its ordinal alone would look like a part of the line.
    const short = object.kind !== 'StatefulSet' && pod.startsWith(`${name}-`) ? pod.slice(name.length + 1) : pod;
    return choice.value || (names.length === 1 && names[0] === container) ? short : `${short}/${container}`;
  };
  return viewer({ name, choice, source: () => archived(select, label), signal });
}

/** Returns a source of lines from the archive. `select` resolves to the pods, and `label` names a line's pod. */
const archived = (select, label) => ({
  downloadTitle: `Download the newest ${count(DOWNLOAD_LINES, 'line')}`,
  read: async (view, signal) => followArchive({ selection: await select(signal), view, label, signal }),
  download: async (withTimes, signal) => downloadArchive(await select(signal), withTimes, signal),
});

/** Renders the tools and the lines. `source()` returns the `read` and `download` functions for the state of `choice` and `toggles`. */
function viewer({ name, choice, toggles = [], source, signal }) {
  const wrap = checkbox('Wrap', true);
  const times = checkbox('Timestamps', false);
  const only = checkbox('Only matches', false);
  const search = h('input.filter', { type: 'search', placeholder: 'Search', 'aria-label': 'Search the log', spellcheck: 'false' });
  const note = h('span.count', { role: 'status' });
  const body = h('div.log.wrap', { tabindex: '0', role: 'log', 'aria-live': 'off', 'aria-label': `Log of ${name}` });
  const view = new View(body, note, search, signal);
  let reading = null;

  const download = button('Download', async () => {
    try {
      const url = URL.createObjectURL(await source().download(times.input.checked, signal));
      h('a', { href: url, download: `${[name, choice?.value].filter(Boolean).join('-')}.log` }).click();
      setTimeout(() => URL.revokeObjectURL(url), 10000);
    } catch (error) {
      notify(error.message, true);
    }
  });
  const start = () => {
    reading?.abort();
    reading = new AbortController();
    view.clear();

    const { read, downloadTitle = '' } = source();
    const current = AbortSignal.any([signal, reading.signal]);
    download.title = downloadTitle;
    read(view, current).catch((error) => current.aborted || view.showStatus(error.message));
  };

  for (const control of [choice, ...toggles]) control?.addEventListener('change', start);
  wrap.input.addEventListener('change', () => body.classList.toggle('wrap', wrap.input.checked));
  times.input.addEventListener('change', () => body.classList.toggle('times', times.input.checked));
  only.input.addEventListener('change', () => body.classList.toggle('only', only.input.checked));
  search.addEventListener('input', () => view.search());
  search.addEventListener('keydown', (event) => event.key === 'Enter' && view.next(event.shiftKey ? -1 : 1));
  start();

  const newest = button('Newest', () => view.toEnd());
  const tools = h('div.tools', choice, search, only.label, toggles, wrap.label, times.label, h('span.space'), note, newest, download);
  return h('div.fills', tools, view.warnings, body);
}

/** Splits a line that starts with a timestamp. */
function withTime(raw) {
  const space = raw.indexOf(' ');
  return { time: raw.slice(0, space), text: raw.slice(space + 1) };
}

/** Follows the log until `signal` aborts. After an interruption, resumes after the last line received. */
async function follow({ path, view, container, previous, signal }) {
  // The timestamp of the last line. A resumed stream repeats lines up to that time, which are filtered out below.
  let last = '';
  while (!signal.aborted) {
    let resumeAfter = last && `${last} \uffff`;
    const controller = whileConnected(signal);
    const since = last ? { sinceTime: last } : { tailLines: INITIAL_LINES };
    try {
      const options = { container, previous, follow: !previous, timestamps: true, ...since };
      const response = await request(path + query(options), { accept: '*/*', signal: controller.signal });
      for await (const some of lines(response, controller.signal)) {
        const fresh = resumeAfter ? some.filter((one) => one > resumeAfter) : some;
        if (!fresh.length) continue;
        resumeAfter = '';
        [last] = fresh.at(-1).split(' ', 1);
        view.add(fresh.map(withTime));
      }
      if (controller.signal.aborted) throw new Unreachable('The connection was lost. The log resumes when the server is reachable again.');
      if (previous) return view.showStatus('End of log.');
      view.showStatus('End of log. It resumes if the container restarts.');
    } catch (error) {
      if (signal.aborted) return;
      view.showStatus(error.message);
      if (previous) return;
    } finally {
      controller.abort();
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_INTERVAL));
  }
}

class View {
  constructor(body, note, input, signal) {
    Object.assign(this, { body, note, input });
    this.end = h('div.log-status');
    this.warnings = h('div.log-warnings', { role: 'status' });
    this.clear();
    this.flush = throttle(() => signal.aborted || this.draw());
    // Stop scrolling to new lines while the user has scrolled up.
    body.addEventListener('scroll', () => (this.autoScroll = body.scrollHeight - body.scrollTop - body.clientHeight < 40), {
      passive: true,
    });
  }

  clear() {
    Object.assign(this, { blocks: [], waiting: [], total: 0, styles: new Map(), autoScroll: true, hits: 0, at: null });
    put(this.body, this.end);
    put(this.end);
    put(this.note);
    put(this.warnings);
  }

  /** Each line has a `time` and a `text`. In a merged log, it also has the name of its `stream`, and a `source` element. */
  add(added) {
    if (!added.length) return;
    this.waiting.push(...added);
    if (this.waiting.length > MAX_LINES) this.waiting = this.waiting.slice(-MAX_LINES);
    this.flush();
  }

  showStatus(text) {
    this.draw();
    put(this.end, text);
  }

  showWarnings(warnings) {
    morph(this.warnings, warnings.map((text) => h('p.notice', `Incomplete: ${text}.`)));
  }

  draw() {
    if (this.waiting.length) put(this.end);
    for (const added of this.waiting) this.one(added);
    this.waiting = [];
    while (this.total > MAX_LINES) {
      const oldest = this.blocks.shift();
      this.total -= oldest.childElementCount;
      oldest.remove();
    }
    this.count();
    if (this.autoScroll) this.body.scrollTop = this.body.scrollHeight;
  }

  one({ time, text: raw, stream, source }) {
    const rest = raw.replace(/\r$/, '');
    // A color that one container leaves on must not spread to the lines of another.
    const [nodes, text, style] = line(rest.slice(rest.lastIndexOf('\r') + 1), this.styles.get(stream) ?? PLAIN);
    this.styles.set(stream, style);
    let block = this.blocks.at(-1);
    if (!block || block.childElementCount >= BLOCK_LINES) {
      block = h('div.block');
      this.blocks.push(block);
      this.end.before(block);
    }
    const element = h('div', h('time', time.slice(0, 23).replace('T', ' ')), source && [source, ' '], nodes, '\n');
    this.mark(element, (source ? `${source.textContent} ${text}` : text).toLowerCase());
    block.append(element);
    this.total += 1;
  }

  mark(element, text) {
    const hit = Boolean(this.needle) && text.includes(this.needle);
    element.classList.toggle('hit', hit);
    if (hit) this.hits += 1;
  }

  search() {
    this.needle = this.input.value.toLowerCase();
    this.hits = 0;
    this.at = null;
    for (const block of this.blocks)
      for (const element of block.children)
        this.mark(element, element.textContent.slice(element.firstChild.textContent.length).toLowerCase());
    this.count();
    if (this.needle) this.next(-1);
  }

  count() {
    put(this.note, this.needle ? `${count(this.hits, 'match', 'matches')} in ${count(this.total, 'line')}` : count(this.total, 'line'));
  }

  /** Moves to the next or previous match, starting at the newest. */
  next(step) {
    const hits = [...this.body.querySelectorAll('.hit')];
    if (!hits.length) return;
    const at = this.at === null ? hits.length - 1 : (hits.indexOf(this.at) + step + hits.length) % hits.length;
    this.at?.classList.remove('here');
    this.at = hits[at];
    this.at.classList.add('here');
    this.autoScroll = false;
    this.at.scrollIntoView({ block: 'center' });
  }

  toEnd() {
    this.autoScroll = true;
    this.body.scrollTop = this.body.scrollHeight;
  }
}
