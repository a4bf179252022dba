// The log viewer: follows, searches and downloads a container's log. Lines are grouped in blocks that the browser skips when off screen.

import { lines, pathOf, query, request, Unreachable, whileConnected } from './api.js';
import { line, PLAIN } from './ansi.js';
import { notify } from './dialog.js';
import { button, throttle, h, put } from './dom.js';
import { findKind } from './kinds.js';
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

export function logs({ pod, signal, container }) {
  const { namespace, name } = pod.metadata;
  const path = pathOf(findKind('core', 'pods'), namespace, name, 'log');
  const choice = h(
    'select',
    { 'aria-label': 'Container' },
    containersOf(pod).map((one) => option(one.name)),
  );
  if (container) choice.value = container;
  const box = (text, checked, title) => {
    const input = h('input', { type: 'checkbox', checked });
    return { input, label: h('label', { title }, input, ` ${text}`) };
  };
  const previous = box('Previous', false, 'Show the log from before the last restart');
  const wrap = box('Wrap', true);
  const times = box('Timestamps', false);
  const only = box('Only matches', false);
  const search = h('input.filter', { type: 'search', placeholder: 'Search', 'aria-label': 'Search the log', spellcheck: 'false' });
  const note = h('span.count', { role: 'status' });
  const body = h('div.log.wrap', { tabindex: '0', role: 'log', 'aria-live': 'off', 'aria-label': `Log of ${name}` });
  const view = new View(body, note, search, signal);
  let reading = null;

  const start = () => {
    reading?.abort();
    reading = new AbortController();
    view.clear();
    follow({ path, view, container: choice.value, previous: previous.input.checked, signal: AbortSignal.any([signal, reading.signal]) });
  };
  const save = async () => {
    const options = { container: choice.value, previous: previous.input.checked, timestamps: times.input.checked };
    try {
      const blob = await (await request(path + query(options), { accept: '*/*', signal })).blob();
      const url = URL.createObjectURL(blob);
      h('a', { href: url, download: `${name}-${choice.value}.log` }).click();
      setTimeout(() => URL.revokeObjectURL(url), 10000);
    } catch (error) {
      notify(error.message, true);
    }
  };
  choice.addEventListener('change', start);
  previous.input.addEventListener('change', start);
  wrap.input.addEventListener('change', () => body.classList.toggle('wrap', wrap.input.checked));
  times.input.addEventListener('change', () => body.classList.toggle('times', times.input.checked));
  only.input.addEventListener('change', () => body.classList.toggle('only', only.input.checked));
  search.addEventListener('input', () => view.search());
  search.addEventListener('keydown', (event) => event.key === 'Enter' && view.next(event.shiftKey ? -1 : 1));
  start();
  return h(
    'div.fills',
    h(
      'div.tools',
      choice,
      search,
      only.label,
      previous.label,
      wrap.label,
      times.label,
      h('span.space'),
      note,
      button('Newest', () => view.toEnd()),
      button('Download', save),
    ),
    body,
  );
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
        view.add(fresh);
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
    this.clear();
    this.flush = throttle(() => signal.aborted || this.draw());
    // Stop scrolling to new lines while the user has scrolled up.
    body.addEventListener('scroll', () => (this.autoScroll = body.scrollHeight - body.scrollTop - body.clientHeight < 40), {
      passive: true,
    });
  }

  clear() {
    Object.assign(this, { blocks: [], waiting: [], total: 0, style: PLAIN, autoScroll: true, hits: 0, at: null });
    put(this.body, this.end);
    put(this.end);
    put(this.note);
  }

  add(raw) {
    if (!raw.length) return;
    this.waiting.push(...raw);
    if (this.waiting.length > MAX_LINES) this.waiting = this.waiting.slice(-MAX_LINES);
    this.flush();
  }

  showStatus(text) {
    this.draw();
    put(this.end, text);
  }

  draw() {
    if (this.waiting.length) put(this.end);
    for (const raw of this.waiting) this.one(raw);
    this.waiting = [];
    while (this.total > MAX_LINES) {
      const oldest = this.blocks.shift();
      this.total -= oldest.childElementCount;
      oldest.remove();
    }
    this.count();
    if (this.autoScroll) this.body.scrollTop = this.body.scrollHeight;
  }

  one(raw) {
    const space = raw.indexOf(' ');
    const [time, rest] = [raw.slice(0, space), raw.slice(space + 1).replace(/\r$/, '')];
    const [nodes, text, style] = line(rest.slice(rest.lastIndexOf('\r') + 1), this.style);
    this.style = style;
    let block = this.blocks.at(-1);
    if (!block || block.childElementCount >= BLOCK_LINES) {
      block = h('div.block');
      this.blocks.push(block);
      this.end.before(block);
    }
    const element = h('div', h('time', time.slice(0, 23).replace('T', ' ')), nodes, '\n');
    this.mark(element, text.toLowerCase());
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
