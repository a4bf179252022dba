// A line chart of the samples collected while the page is open.

import { h, put, svg } from './dom.js';

/** The number of samples kept: one hour at one sample every ten seconds. */
const MAX_SAMPLES = 360;

const [WIDTH, HEIGHT] = [400, 72];

export class Chart {
  points = [];

  /** `format` formats a value. `limit`, if set, is drawn as a horizontal line. */
  constructor(title, format, limit) {
    Object.assign(this, { format, limit });
    this.now = h('strong.number', '–');
    this.note = h('span.quiet');
    this.area = svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': title });
    this.element = h('figure.chart', h('figcaption', h('span', title), this.now, this.note), this.area);
  }

  add(value) {
    this.points = [...this.points, [Date.now(), value]].slice(-MAX_SAMPLES);
    put(this.now, this.format(value));
    if (this.points.length > 1) this.draw();
    else put(this.note, 'collecting samples…');
  }

  draw() {
    const { points, limit } = this;
    const peak = Math.max(...points.map(([, value]) => value));
    // Include the limit only when usage approaches it. Otherwise it would flatten the line.
    const near = limit && peak > limit * 0.4;
    const top = Math.max(near ? limit : 0, peak) * 1.15 || 1;
    const [from, to] = [points[0][0], points.at(-1)[0]];
    const x = (time) => (((time - from) / (to - from)) * WIDTH).toFixed(1);
    const y = (value) => (HEIGHT - (value / top) * HEIGHT).toFixed(1);
    const line = points.map(([time, value]) => `${x(time)},${y(value)}`);
    put(
      this.area,
      svg('polygon.under', { points: `0,${HEIGHT} ${line.join(' ')} ${WIDTH},${HEIGHT}` }),
      svg('polyline.line', { points: line.join(' ') }),
      near && svg('line.limit', { x1: 0, x2: WIDTH, y1: y(limit), y2: y(limit) }),
    );
    const minutes = Math.round((to - from) / 60000);
    put(this.note, `peak ${this.format(peak)}${limit ? `, limit ${this.format(limit)}` : ''}${minutes ? `, ${minutes} min` : ''}`);
  }
}
