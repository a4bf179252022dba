// Line-based diff and three-way merge.

import { h } from './dom.js';

/** The number of context lines around a change. */
const CONTEXT_LINES = 3;

/** Maximum size of the LCS table. A larger difference is shown as one replaced block. */
const MAX_CELLS = 4e6;

/** Returns `[[kind, line]]` with kinds ' ', '-' and '+'. Uses the longest common subsequence after trimming the common prefix and suffix. */
export function compareLines(a, b) {
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start += 1;
  let end = 0;
  while (end < a.length - start && end < b.length - start && a[a.length - 1 - end] === b[b.length - 1 - end]) end += 1;
  const same = (lines) => lines.map((line) => [' ', line]);
  return [
    ...same(a.slice(0, start)),
    ...middle(a.slice(start, a.length - end), b.slice(start, b.length - end)),
    ...same(a.slice(a.length - end)),
  ];
}

function middle(a, b) {
  const rest = (from, to) => [...a.slice(from).map((line) => ['-', line]), ...b.slice(to).map((line) => ['+', line])];
  if (!a.length || !b.length || a.length * b.length > MAX_CELLS) return rest(0, 0);
  const width = b.length + 1;
  const longest = new Uint32Array((a.length + 1) * width);
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) {
      longest[i * width + j] =
        a[i] === b[j] ? longest[(i + 1) * width + j + 1] + 1 : Math.max(longest[(i + 1) * width + j], longest[i * width + j + 1]);
    }
  }
  const out = [];
  let i = 0;
  let j = 0;
  while (i < a.length && j < b.length) {
    if (a[i] === b[j]) {
      out.push([' ', a[i]]);
      i += 1;
      j += 1;
    } else if (longest[(i + 1) * width + j] >= longest[i * width + j + 1]) out.push(['-', a[i++]]);
    else out.push(['+', b[j++]]);
  }
  return [...out, ...rest(i, j)];
}

/** Renders the changes with context, or returns `null` if there are none. */
export function diff(before, after) {
  const all = compareLines(before.split('\n'), after.split('\n'));
  if (all.every(([kind]) => kind === ' ')) return null;
  const near = new Set();
  all.forEach(([kind], at) => {
    if (kind !== ' ') for (let i = at - CONTEXT_LINES; i <= at + CONTEXT_LINES; i += 1) near.add(i);
  });
  const shown = [];
  all.forEach(([kind, line], at) => {
    if (near.has(at)) shown.push(h(`div${{ '+': '.added', '-': '.gone', ' ': '' }[kind]}`, `${kind} ${line}`));
    else if (near.has(at - 1)) shown.push(h('div.skipped', '⋯'));
  });
  return h('pre.diff', { tabindex: '0', 'aria-label': 'Changes' }, shown);
}

/** Returns the ranges of `base` that `side` replaces, as `[from, to, lines]`. */
function hunks(base, side) {
  const found = [];
  let at = 0;
  let open = null;
  for (const [kind, line] of compareLines(base, side)) {
    if (kind === ' ') {
      open = null;
      at += 1;
      continue;
    }
    if (!open) found.push((open = [at, at, []]));
    if (kind === '-') open[1] = at += 1;
    else open[2].push(line);
  }
  return found;
}

/** Merges both sets of changes, or returns `null` if they touch the same lines. */
export function merge(base, mine, theirs) {
  if (base === theirs) return mine;
  const lines = base.split('\n');
  const [ours, others] = [mine, theirs].map((text) => hunks(lines, text.split('\n')));
  const touches = ([a, b], [c, d]) => a <= d && c <= b;
  const incoming = others.filter((one) => !ours.some((own) => JSON.stringify(own) === JSON.stringify(one)));
  if (ours.some((own) => incoming.some((other) => touches(own, other)))) return null;
  for (const [from, to, put] of [...ours, ...incoming].sort(([a], [b]) => b - a)) lines.splice(from, to - from, ...put);
  return lines.join('\n');
}
