// A virtualized table for thousands of rows. Only the visible rows are in the DOM.

import { throttle, h, put } from './dom.js';
import { compare } from './format.js';

/** On a phone, a row's name has lines of its own above the other cells. Must match style.css. */
const PHONE = window.matchMedia('(max-width: 700px)');

/** Returns the row height in pixels. Must match style.css. */
const rowHeight = () => (PHONE.matches ? 56 : 30);

/** The number of extra rows rendered above and below the viewport. */
const MARGIN = 12;

/** The default maximum column width, in characters. */
const MAX_WIDTH = 44;

/** Maximum number of rows in a grid that wraps. Their heights differ, so all of them are in the DOM. */
const MAX_WRAPPED_ROWS = 500;

/** How often ages are refreshed, in milliseconds. */
const TICK = 5000;

/**
 * Columns: `{ name, text(row), cell?(row), sort?(row), end?, least?, narrow? }`. `end` aligns right, `narrow: false` hides on phones.
 * The column with `leads`, or else the first, has the row's name.
 * A last column with `wraps` is shown in full, below the other cells.
 * Each row needs an `id`. A row is rendered again when a different object has that `id`.
 */
export class Grid {
  rows = [];
  shown = [];
  drawn = new Map();
  filter = '';
  by = null;
  down = false;
  at = -1;

  constructor({ label, href, signal, empty, sort }) {
    Object.assign(this, { href, empty });
    if (sort) Object.assign(this, sort);
    this.head = h('div.head', { role: 'row' });
    this.body = h('div.rows', { role: 'rowgroup' });
    this.note = h('div.nothing', { hidden: true });
    this.element = h('div.grid', { role: 'grid', 'aria-label': label, tabindex: '0' }, this.head, this.body, this.note);
    this.draw = throttle(() => this.paint());
    this.element.addEventListener('scroll', this.draw, { passive: true });
    this.element.addEventListener('keydown', (event) => this.key(event));
    this.element.addEventListener('focus', () => this.at < 0 && this.element.matches(':focus-visible') && this.move(1));
    this.body.addEventListener('click', (event) => this.click(event));
    const size = new ResizeObserver(this.draw);
    size.observe(this.element);
    PHONE.addEventListener('change', () => this.refresh(), { signal });
    const tick = setInterval(() => document.hidden || this.redraw(), TICK);
    signal.addEventListener('abort', () => (clearInterval(tick), size.disconnect()));
  }

  /** Sets the columns and renders everything again. */
  set columns(columns) {
    this.all = columns;
    this.lead = columns.find((column) => column.leads) ?? columns[0];
    this.wraps = columns.some((column) => column.wraps);
    this.element.classList.toggle('wraps', this.wraps);
    this.redraw();
    this.heads();
  }

  get columns() {
    return this.all;
  }

  redraw() {
    this.drawn.forEach((row) => (row.source = null));
    this.draw();
  }

  /** Filters, sorts, places and renders all rows again, after a change outside of them. */
  refresh() {
    for (const row of this.rows) row.searched = null;
    for (const drawn of this.drawn.values()) drawn.at = null;

    this.redraw();
    if (this.rows.length) this.set(this.rows);
  }

  heads() {
    const heads = this.all.map((column) => {
      const sorted = this.by === column.name;
      const turn = () => this.sortBy(column.name);
      const mark = sorted && h('span.sorted', { 'aria-hidden': 'true' }, this.down ? '↓' : '↑');
      const direction = sorted ? (this.down ? 'descending' : 'ascending') : 'none';
      const classes = classesOf(column, this.lead);
      return h(
        `div${classes}`,
        { role: 'columnheader', 'aria-sort': direction, title: column.title },
        h('button', { type: 'button', onclick: turn, tabindex: '-1' }, column.name, mark),
      );
    });
    put(this.head, heads);
  }

  sortBy(name) {
    this.down = this.by === name && !this.down;
    this.by = name;
    this.heads();
    this.set(this.rows);
  }

  /** Sets the rows, then filters and sorts them. `note` is shown if there are none. */
  set(rows, note) {
    this.rows = rows;
    const terms = this.filter.toLowerCase().split(/\s+/).filter(Boolean);
    const found = terms.length ? rows.filter((row) => terms.every((term) => this.searched(row).includes(term))) : [...rows];
    const column = this.all?.find((c) => c.name === this.by);
    if (column) {
      const keyed = found.map((row) => [column.sort ? column.sort(row) : column.text(row), row]);
      const order = (a, b) => (typeof a === 'number' && typeof b === 'number' ? a - b : compare(a, b));
      keyed.sort(([a, x], [b, y]) => (this.down ? order(b, a) : order(a, b)) || compare(x.id, y.id));
      this.shown = keyed.map(([, row]) => row);
    } else this.shown = found;
    this.note.hidden = this.shown.length > 0;
    if (!this.shown.length)
      put(this.note, terms.length && rows.length ? `Nothing matches “${this.filter}”.` : note || this.empty || 'Nothing here.');

    if (this.wraps && this.shown.length > MAX_WRAPPED_ROWS) {
      this.note.hidden = false;
      put(this.note, `Showing ${MAX_WRAPPED_ROWS} of ${this.shown.length}. Use the filter to find the others.`);
      this.shown.length = MAX_WRAPPED_ROWS;
    }

    this.widths();
    this.element.setAttribute('aria-rowcount', this.shown.length + 1);
    this.draw();
  }

  searched(row) {
    row.searched ??= [...this.all.map((column) => column.text(row)), row.keywords].join(' ').toLowerCase();
    return row.searched;
  }

  /** Sizes the columns from a sample of the rows. Columns never shrink, so that the layout stays stable. */
  widths() {
    if (!this.all) return;
    const some = this.shown.length > 400 ? this.shown.filter((_, at) => at % Math.ceil(this.shown.length / 400) === 0) : this.shown;
    const widths = this.all.map((column) => {
      const longest = some.reduce((max, row) => Math.max(max, String(column.text(row) ?? '').length), column.name.length + 2);
      column.width = Math.max(
        column.width || 0,
        Math.min(column.widest || MAX_WIDTH, Math.max(longest + (column.cell ? 2 : 0), column.least || 0)),
      );
      return column.width;
    });
    const narrow = PHONE.matches;
    const visible = (column) => !column.wraps && (!narrow || (column.narrow !== false && column !== this.lead));
    // At least one column takes the remaining space. By default it is the first.
    const first = this.all.find((column) => column.grows && visible(column)) || this.all[0];
    const tracks = this.all.flatMap((column, at) => {
      if (!visible(column)) return [];
      const width = widths[at] + 3;
      if (narrow) return `minmax(${Math.min(width, column.cell && !column.grows ? 16 : 6)}ch, ${width}fr)`;
      if (column === first || column.grows) return `minmax(${Math.min(width, 22)}ch, ${width}fr)`;
      return `minmax(${Math.min(width, column.cell ? 17 : at === 0 ? 11 : 8)}ch, ${width}ch)`;
    });
    this.element.style.setProperty('--columns', tracks.join(' '));
  }

  paint() {
    const { scrollTop, clientHeight } = this.element;
    const from = this.wraps ? 0 : Math.max(0, Math.floor(scrollTop / rowHeight()) - MARGIN);
    const to = this.wraps ? this.shown.length : Math.min(this.shown.length, Math.ceil((scrollTop + clientHeight) / rowHeight()) + MARGIN);
    this.body.style.height = this.wraps ? '' : `${this.shown.length * rowHeight()}px`;
    const before = this.drawn;
    this.drawn = new Map();
    for (let at = from; at < to; at += 1) {
      const row = this.shown[at];
      const was = before.get(row.id) || { element: h('div.row', { role: 'row' }) };
      before.delete(row.id);
      if (was.source !== row) this.fill(was, row);
      if (was.at !== at) {
        if (!this.wraps) was.element.style.transform = `translateY(${at * rowHeight()}px)`;
        was.element.setAttribute('aria-rowindex', at + 2);
        was.at = at;
      }
      was.element.classList.toggle('here', at === this.at);
      if (at === this.at) this.active(was.element);
      if (this.wraps && this.body.children[at] !== was.element) this.body.insertBefore(was.element, this.body.children[at] ?? null);
      if (!was.element.isConnected) this.body.append(was.element);
      this.drawn.set(row.id, was);
    }
    before.forEach(({ element }) => element.remove());
  }

  /** Exposes the keyboard selection to screen readers. */
  active(element) {
    if (element.id) return;
    this.element.querySelector('#here')?.removeAttribute('id');
    element.id = 'here';
    this.element.setAttribute('aria-activedescendant', 'here');
  }

  fill(drawn, row) {
    drawn.source = row;
    drawn.element.classList.toggle('group', Boolean(row.group));
    if (row.group) {
      put(drawn.element, row.group);
      return;
    }
    const link = this.href?.(row);
    const cells = this.all.map((column, at) => {
      const text = column.text(row);
      const inner = column.cell ? column.cell(row) : String(text ?? '');
      const shown = at === 0 && link ? h('a', { href: link, tabindex: '-1' }, inner) : inner;
      return h(`div${classesOf(column, this.lead)}`, { role: 'gridcell', title: column.cell ? null : String(text ?? '') }, shown);
    });
    put(drawn.element, cells);
  }

  click(event) {
    if (event.target.closest('a, button') || String(getSelection())) return;
    const row = [...this.drawn.values()].find(({ element }) => element.contains(event.target))?.source;
    const link = row && !row.group && this.href?.(row);
    if (link) location.hash = link;
  }

  key(event) {
    const page = Math.floor(this.element.clientHeight / rowHeight()) - 2;
    const steps = { ArrowDown: 1, ArrowUp: -1, j: 1, k: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key in steps) {
      event.preventDefault();
      this.move(steps[event.key]);
    } else if (event.key === 'Enter' && event.target === this.element) {
      const row = this.shown[this.at];
      const link = row && !row.group && this.href?.(row);
      if (link) location.hash = link;
    }
  }

  move(step) {
    const last = this.shown.length - 1;
    let to = Math.max(0, Math.min(last, this.at + step));
    while (this.shown[to]?.group && to > 0 && to < last) to += Math.sign(step);
    this.at = to;
    const top = to * rowHeight();
    const { scrollTop, clientHeight } = this.element;
    if (this.wraps) this.body.children[to]?.scrollIntoView({ block: 'nearest' });
    else if (top < scrollTop) this.element.scrollTop = top;
    else if (top + 2 * rowHeight() > scrollTop + clientHeight) this.element.scrollTop = top + 2 * rowHeight() - clientHeight;
    this.draw();
  }
}

const classesOf = (column, lead) =>
  `.cell${column === lead ? '.lead' : ''}${column.end ? '.end' : ''}${column.narrow === false ? '.wide' : ''}${column.wraps ? '.wraps' : ''}`;
