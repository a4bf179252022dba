// The timeline of recent failures, as the node that serves the page saw them.
// @ts-check

import { h, withCode } from './dom.js';

/**
 * @import { Polled } from './polled.js'
 * @typedef {{ time: number, kind: string, node: string, message: string }} Entry `time` is in Unix seconds.
 */

/** Maximum number of entries that are shown. */
const MAX_ENTRIES = 200;

const LEVELS = { lost: 'bad', began: 'wait', evicted: 'wait', returned: 'ok', ended: 'ok', moved: 'ok' };

const TIME = new Intl.DateTimeFormat('en', { timeStyle: 'medium', hourCycle: 'h23' });
const DAY = new Intl.DateTimeFormat('en', { month: 'short', day: 'numeric' });

/** @type {(entry: Entry) => HTMLElement} */
function drawEntry({ time, kind, node, message }) {
  const date = new Date(time * 1000);
  const isToday = date.toDateString() === new Date().toDateString();

  return h(
    'li',
    { 'data-key': `${time} ${kind} ${node}`, 'data-kind': kind },
    h('time.quiet.number', { datetime: date.toISOString() }, TIME.format(date), !isToday && h('div', DAY.format(date))),
    h(`i.mark.${LEVELS[kind] ?? 'done'}`, { title: kind }),
    h('span', withCode(message)),
  );
}

/** Draws the entries, newest first. @type {(timeline: Polled<{ entries: Entry[] }>) => HTMLElement} */
export function drawTimeline({ value, error }) {
  if (error?.code === 403) return h('p.quiet', 'The timeline needs permission to list nodes and events.');
  if (!value) return h('p.quiet', error ? `Cannot load the timeline: ${error.message}` : 'Loading…');
  if (!value.entries.length) return h('p.quiet', 'No recent failures.');

  return h('ul', { tabindex: '0', 'aria-label': 'Timeline' }, value.entries.slice(-MAX_ENTRIES).reverse().map(drawEntry));
}
