// A shell in a container. Renders a Screen and sends key presses over an exec WebSocket.
// Spec: https://github.com/kubernetes/kubernetes/blob/master/staging/src/k8s.io/apimachinery/pkg/util/remotecommand/constants.go

import { pathOf, protocols, whileConnected } from './api.js';
import { styled } from './ansi.js';
import { button, throttle, h, put } from './dom.js';
import { permissions, findKind } from './kinds.js';
import { containersOf } from './logs.js';
import { Screen } from './screen.js';

const PROTOCOL = 'v5.channel.k8s.io';

/** The protocol's channels. The first byte of each message selects one. */
const [STDIN, STDOUT, STDERR, ERROR, RESIZE] = [0, 1, 2, 3, 4];

/** Starts bash if the image has it, and sh otherwise. */
const SHELL = 'TERM=xterm-256color; export TERM; command -v bash >/dev/null && exec bash || exec sh';

const ARROWS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' };
const KEYS = {
  Enter: '\r',
  Backspace: '\x7f',
  Tab: '\t',
  Escape: '\x1b',
  Insert: '\x1b[2~',
  Delete: '\x1b[3~',
  PageUp: '\x1b[5~',
  PageDown: '\x1b[6~',
  F1: '\x1bOP',
  F2: '\x1bOQ',
  F3: '\x1bOR',
  F4: '\x1bOS',
  F5: '\x1b[15~',
  F6: '\x1b[17~',
  F7: '\x1b[18~',
  F8: '\x1b[19~',
  F9: '\x1b[20~',
  F10: '\x1b[21~',
  F12: '\x1b[24~',
};

/** Returns the sequence that a key sends, or `null` if the browser or the text field handles the key. */
export function sequenceOf(event, modes) {
  const { key, ctrlKey, altKey, metaKey, shiftKey } = event;
  if (metaKey || (ctrlKey && shiftKey) || (key === 'Tab' && shiftKey)) return null;
  const alt = altKey ? '\x1b' : '';
  if (key in ARROWS) return ctrlKey ? `\x1b[1;5${ARROWS[key]}` : `${alt}\x1b${modes.application ? 'O' : '['}${ARROWS[key]}`;
  if (key in KEYS) return alt + KEYS[key];
  if (key.length !== 1) return null;
  if (ctrlKey) {
    const code = key.toUpperCase().charCodeAt(0);
    if (key === ' ') return '\0';
    return code >= 64 && code < 96 ? alt + String.fromCharCode(code - 64) : null;
  }
  return altKey ? alt + key : null;
}

class TerminalView {
  constructor(send, resized, signal) {
    this.text = h('div.text');
    this.cursor = h('div.cursor', { 'aria-hidden': 'true' });
    this.input = h('textarea', {
      'aria-label': 'Terminal. Shift+Tab leaves it.',
      autocapitalize: 'off',
      autocomplete: 'off',
      spellcheck: 'false',
    });
    this.probe = h('span.probe', { 'aria-hidden': 'true' }, 'M'.repeat(50));
    this.inner = h('div.inner', this.text, this.cursor, this.input, this.probe);
    this.element = h('div.terminal', this.inner);
    this.screen = new Screen(80, 24, send);
    this.drawn = [];
    this.paint = throttle(() => signal.aborted || this.draw());
    this.listen(send);
    const size = new ResizeObserver(() => this.measure() && resized());
    size.observe(this.element);
    signal.addEventListener('abort', () => size.disconnect());
  }

  listen(send) {
    const { input, element } = this;
    const type = (text) => {
      send(text);
      element.scrollTop = element.scrollHeight;
    };
    input.addEventListener('keydown', (event) => {
      if (event.isComposing || (event.ctrlKey && event.key === 'c' && String(getSelection()))) return;
      const sequence = sequenceOf(event, this.screen.modes);
      if (sequence === null) return;
      event.preventDefault();
      event.stopPropagation();
      type(sequence);
    });
    input.addEventListener('input', (event) => {
      if (event.isComposing) return;
      type(input.value.replaceAll('\n', '\r'));
      input.value = '';
    });
    input.addEventListener('paste', (event) => {
      event.preventDefault();
      const text = event.clipboardData.getData('text').replace(/\r?\n/g, '\r');
      // Strip end markers, so that pasted text cannot escape bracketed paste mode.
      type(this.screen.modes.brackets ? `\x1b[200~${text.replaceAll('\x1b[201~', '')}\x1b[201~` : text);
    });
    element.addEventListener('mouseup', () => String(getSelection()) || input.focus({ preventScroll: true }));
  }

  /** Measures how many rows and columns fit. Returns whether that changed. */
  measure() {
    const { width, height } = this.probe.getBoundingClientRect();
    if (!width) return false;
    this.size = [width / 50, height];
    const style = getComputedStyle(this.element);
    const inner = (edge, ...padding) => edge - padding.reduce((sum, name) => sum + parseFloat(style[name]), 0);
    const columns = Math.max(20, Math.floor(inner(this.element.clientWidth, 'paddingLeft', 'paddingRight') / this.size[0]));
    const space = inner(this.element.clientHeight, 'paddingTop', 'paddingBottom');
    const rows = Math.max(5, Math.floor(space / height));
    // Pad to a whole number of rows, so that no scrollback shows when scrolled to the bottom.
    this.inner.style.paddingBottom = `${Math.max(0, space - rows * height)}px`;
    if (columns === this.screen.columns && rows === this.screen.rows) return false;
    this.screen.resize(columns, rows);
    this.paint();
    return true;
  }

  write(text) {
    this.screen.write(text);
    this.paint();
  }

  draw() {
    const { screen, element, text } = this;
    const atEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 40;
    const rows = [...screen.scrollback, ...screen.grid];
    while (text.childElementCount > rows.length) text.lastChild.remove();
    rows.forEach((row, at) => {
      // Scrollback rows never change, so their keys are cached.
      const key = at < screen.scrollback.length ? (keys.get(row) ?? keys.set(row, rowKey(row)).get(row)) : rowKey(row);
      if (this.drawn[at] === key && text.children[at]) return;
      this.drawn[at] = key;
      const line = text.children[at] || text.appendChild(h('div'));
      put(line, ...runs(row), '\n');
    });
    this.drawn.length = rows.length;
    const [width, height] = this.size || [8, 16];
    const x = Math.min(screen.x, screen.columns - 1) * width;
    const y = (screen.scrollback.length + screen.y) * height;
    this.cursor.hidden = !screen.modes.cursor;
    for (const one of [this.cursor, this.input]) one.style.transform = `translate(${x}px, ${y}px)`;
    if (atEnd) element.scrollTop = element.scrollHeight;
  }
}

const keys = new WeakMap();
const ids = new WeakMap();
let styles = 0;

/** Returns a key that changes whenever the row's text or style does. */
function rowKey(row) {
  let key = '';
  let before = null;
  for (const [character, style] of row) {
    if (style !== before) {
      if (!ids.has(style)) ids.set(style, (styles += 1));
      key += `\0${ids.get(style)}\0`;
      before = style;
    }
    key += character;
  }
  return key;
}

function runs(row) {
  const found = [];
  let [text, style] = ['', null];
  const last = row.findLastIndex(([character, own]) => character !== ' ' || own.back !== undefined || own.inverse || own.under);
  for (const [character, own] of row.slice(0, last + 1)) {
    if (own !== style && text) {
      found.push(styled(text, style));
      text = '';
    }
    style = own;
    text += character;
  }
  if (text) found.push(styled(text, style));
  return found;
}

/** Opens the exec session. `onStatus` receives status messages, including why the session ended. */
function connect({ pod, container, command, window: shown, onStatus, signal }) {
  const { namespace, name } = pod.metadata;
  const parameters = new URLSearchParams({ container, stdin: true, stdout: true, tty: true });
  command.forEach((word) => parameters.append('command', word));
  const url = `wss://${location.host}${pathOf(findKind('core', 'pods'), namespace, name, 'exec')}?${parameters}`;
  const socket = new WebSocket(url, protocols(PROTOCOL));
  socket.binaryType = 'arraybuffer';
  const decoder = new TextDecoder();
  let why = '';
  const send = (channel, text) => {
    if (socket.readyState !== WebSocket.OPEN) return;
    const bytes = new TextEncoder().encode(text);
    const message = new Uint8Array(bytes.length + 1);
    message[0] = channel;
    message.set(bytes, 1);
    socket.send(message);
  };
  const resize = () => send(RESIZE, JSON.stringify({ Width: shown().screen.columns, Height: shown().screen.rows }));
  socket.addEventListener('open', () => (onStatus(''), resize()));
  socket.addEventListener('message', ({ data }) => {
    const [channel] = new Uint8Array(data, 0, 1);
    const bytes = new Uint8Array(data, 1);
    if (channel === STDOUT || channel === STDERR) shown().write(decoder.decode(bytes, { stream: true }));
    if (channel === ERROR) why = reason(new TextDecoder().decode(bytes));
  });
  socket.addEventListener('close', () => signal.aborted || controller.signal.aborted || onStatus(why || 'The connection was closed.'));
  const controller = whileConnected(signal);
  // A socket to a machine without power stays open for minutes.
  controller.signal.addEventListener('abort', () => (onStatus('The connection was lost.'), socket.close()));
  return { type: (text) => send(STDIN, text), resize, close: () => socket.close() };
}

function reason(text) {
  try {
    const status = JSON.parse(text);
    return status.status === 'Success' ? 'The shell exited.' : status.message;
  } catch {
    return text;
  }
}

export function terminal({ pod, signal, container }) {
  const choice = h(
    'select',
    { 'aria-label': 'Container' },
    containersOf(pod).map(({ name }) => h('option', { value: name }, name)),
  );
  if (container) choice.value = container;
  const note = h('span.count', { role: 'status' });
  const section = h('div.fills');
  let link = null;
  const start = () => {
    link?.close();
    put(note, 'Connecting…');
    const shown = new TerminalView(
      (text) => link?.type(text),
      () => link?.resize(),
      signal,
    );
    put(section, shown.element);
    shown.measure();
    const mine = (link = connect({
      pod,
      container: choice.value,
      command: ['sh', '-c', SHELL],
      window: () => shown,
      signal,
      onStatus: (text) => mine === link && put(note, text),
    }));
    shown.input.focus({ preventScroll: true });
  };
  choice.addEventListener('change', start);
  permissions(pod.metadata.namespace).then((allowed) => {
    if (signal.aborted) return;
    if (allowed('create', findKind('core', 'pods'), { sub: 'exec', name: pod.metadata.name })) return start();
    put(section, h('p.empty', `You do not have permission to exec into pods in ${pod.metadata.namespace}.`));
  });
  return h('div.fills', h('div.tools', choice, note, h('span.space'), button('New shell', start)), section);
}
