// Terminal colors: parses SGR sequences (`ESC [ … m`) into styles, and renders styled text.
// Spec: ECMA-48, 8.3.117; https://invisible-island.net/xterm/ctlseqs/ctlseqs.html

import { h } from './dom.js';

export const PLAIN = Object.freeze({});

const LEVELS = [0, 95, 135, 175, 215, 255];

/** Returns a color of the 256-color palette. The first 16 come from the style sheet instead. */
function cube(number) {
  if (number >= 232)
    return `rgb(${Array(3)
      .fill(8 + (number - 232) * 10)
      .join()})`;
  const at = number - 16;
  return `rgb(${[at / 36, (at / 6) % 6, at % 6].map((part) => LEVELS[Math.floor(part)]).join()})`;
}

const color = (number) => (number < 16 ? number : cube(number));

const FLAGS = {
  1: ['bold', true],
  2: ['dim', true],
  3: ['italic', true],
  4: ['under', true],
  7: ['inverse', true],
  8: ['hidden', true],
  9: ['struck', true],
  23: ['italic'],
  24: ['under'],
  27: ['inverse'],
  28: ['hidden'],
  29: ['struck'],
};

/** Returns the style that results from applying these SGR parameters. */
export function restyle(style, parameters) {
  const next = { ...style };
  const left = parameters.length ? [...parameters] : [0];
  while (left.length) {
    const code = left.shift() || 0;
    if (code === 0) Object.keys(next).forEach((key) => delete next[key]);
    else if (code === 22) next.bold = next.dim = undefined;
    else if (code in FLAGS) [next[FLAGS[code][0]]] = [FLAGS[code][1]];
    else if (code === 38 || code === 48) {
      const kind = left.shift();
      const value =
        kind === 5
          ? color(Math.min(255, left.shift() || 0))
          : kind === 2
            ? `rgb(${left
                .splice(0, 3)
                .map((part) => Math.min(255, part || 0))
                .join()})`
            : undefined;
      next[code === 38 ? 'fore' : 'back'] = value;
    } else if (code === 39) next.fore = undefined;
    else if (code === 49) next.back = undefined;
    else if (code >= 30 && code <= 37) next.fore = code - 30;
    else if (code >= 40 && code <= 47) next.back = code - 40;
    else if (code >= 90 && code <= 97) next.fore = code - 82;
    else if (code >= 100 && code <= 107) next.back = code - 92;
  }
  return Object.values(next).some((value) => value !== undefined && value !== false) ? next : PLAIN;
}

/** Renders text in a style. */
export function styled(text, style) {
  if (style === PLAIN) return document.createTextNode(text);
  let { fore, back } = style;
  if (style.inverse) [fore, back] = [back ?? 'ground', fore ?? 'ink'];
  const classes = ['bold', 'dim', 'italic', 'under', 'struck', 'hidden'].filter((name) => style[name]);
  const element = h('span', text);
  const set = (value, prefix, property) => {
    if (value === undefined) return;
    if (typeof value === 'number' || !value.startsWith('rgb')) classes.push(`${prefix}${value}`);
    else element.style[property] = value;
  };
  set(fore, 'f-', 'color');
  set(back, 'b-', 'backgroundColor');
  element.className = classes.join(' ');
  return element;
}

const ESCAPES =
  /\x1b\[([\d;:]*)m|\x1b\[[\d;?<=>]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[@-Z\\^_a-z=>78]|[\x00-\x08\x0b-\x1f\x7f]/g;

/** Renders a log line with its colors, and drops all other control sequences. Returns `[nodes, text, style]`. */
export function line(raw, style) {
  const nodes = [];
  let text = '';
  let from = 0;
  let now = style;
  const add = (part) => {
    if (!part) return;
    text += part;
    nodes.push(styled(part, now));
  };
  for (const match of raw.matchAll(ESCAPES)) {
    add(raw.slice(from, match.index));
    from = match.index + match[0].length;
    if (match[1] !== undefined) now = restyle(now, match[1].split(/[;:]/).map(Number));
  }
  add(raw.slice(from));
  return [nodes, text, now];
}
