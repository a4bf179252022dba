// DOM helpers. User content always stays text: this page never parses HTML, and its Content-Security-Policy
// forbids doing so (`require-trusted-types-for`).

const SVG = 'http://www.w3.org/2000/svg';

function fill(element, [first, ...rest]) {
  const isAttributes = first && typeof first === 'object' && !(first instanceof Node) && !Array.isArray(first);
  if (isAttributes) attributes(element, first);
  element.append(...nodes(isAttributes ? rest : [first, ...rest]));
  return element;
}

function nodes(children) {
  return children.flat(Infinity).filter((c) => c !== null && c !== undefined && c !== false && c !== '');
}

function attributes(element, all) {
  for (const [name, value] of Object.entries(all)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name === 'style') for (const [k, v] of Object.entries(value)) element.style.setProperty(k, v);
    else if (name === 'value' || name === 'checked') element[name] = value;
    else element.setAttribute(name, value === true ? '' : value);
  }
}

/** Creates an element: `h('a.quiet.small', { href }, 'text', child)`. */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElement(tag || 'div');
  if (classes.length) element.className = classes.join(' ');
  return fill(element, rest);
}

/** Like `h`, for SVG elements. */
export function svg(selector, ...rest) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElementNS(SVG, tag);
  if (classes.length) element.setAttribute('class', classes.join(' '));
  return fill(element, rest);
}

/** Replaces an element's children. */
export function put(element, ...children) {
  element.replaceChildren(...nodes(children));
  return element;
}

/** Renders user-provided text: as a link if all of it is an HTTP or HTTPS URL, and otherwise as plain text. */
export function userText(text) {
  const string = String(text ?? '');
  if (!/^https?:\/\/[^\s]+$/i.test(string)) return document.createTextNode(string);
  return h('a', { href: string, target: '_blank', rel: 'noopener noreferrer' }, string);
}

/** Renders a message, with the parts between backticks as code. */
export const withCode = (text) => text.split('`').map((part, index) => (index % 2 ? h('code', part) : part));

/** Creates a button. If `why` is set, the button is disabled and shows it as the reason. */
export function button(label, onclick, { why, kind = '', title, ...rest } = {}) {
  const off = Boolean(why);
  const element = h(`button${kind && `.${kind}`}`, { type: 'button', title: why || title, 'aria-disabled': off && 'true', ...rest }, label);
  element.addEventListener('click', (event) => (off ? event.preventDefault() : onclick(event)));
  return element;
}

/** Renders a status as a shape and a label. `level` is `ok`, `wait`, `bad`, `done` or `none`. */
export function state(level, word, title) {
  return h(`span.state.${level}`, { title }, h('i', { 'aria-hidden': 'true' }), word);
}

/** Renders a label, as `name` or `name=value`. */
export const chip = (name, value) =>
  h('span.chip', h('span.key', name), value !== undefined && value !== '' && ['=', h('span.value', value)]);

/** Returns a function that runs `call` at most once per frame, or once per `pause()` milliseconds if that is not 0. */
export function throttle(call, pause = () => 0) {
  let waiting = false;
  return () => {
    if (waiting) return;
    waiting = true;
    const rest = pause();
    const run = () => {
      waiting = false;
      call();
    };
    // Animation frames stop in a hidden tab. Use a timer there, so that pending updates do not pile up.
    rest || document.hidden ? setTimeout(run, rest || 500) : requestAnimationFrame(run);
  };
}
