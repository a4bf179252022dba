// A line chart of one or more series over a time range.

import { h, put, svg } from './dom.js';

const [WIDTH, HEIGHT] = [400, 96];

const DAY = 86400;

/** Formats Unix seconds as a local time, with the date if `span` seconds cover a day or more. */
const timeText = (time, span) =>
  new Date(time * 1000).toLocaleString([], { hour: '2-digit', minute: '2-digit', ...(span >= DAY && { month: 'short', day: 'numeric' }) });

/** Splits points where samples are missing, so that an outage is drawn as a gap. */
function segments(points, step) {
  const all = [];
  points.forEach((point, at) => (at && point[0] - points[at - 1][0] < step * 1.5 ? all.at(-1).push(point) : all.push([point])));
  return all;
}

export class Chart {
  series = [];

  /** `format` formats a value. `limit`, if set, is `{ label, value }` and is drawn as a horizontal line. */
  constructor(title, format, limit) {
    Object.assign(this, { format, limit });
    this.values = h('span.values');
    this.note = h('span.quiet');
    this.axis = h('div.axis.quiet.small');
    this.cursor = svg('line.cursor', { y1: 0, y2: HEIGHT, visibility: 'hidden' });
    this.area = svg('svg', {
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: 'none',
      role: 'img',
      'aria-label': title,
      onpointermove: (event) => this.point(event),
      onpointerleave: () => this.caption(),
    });
    this.element = h('figure.chart', h('figcaption', h('span', title), this.values, this.note), this.area, this.axis);
  }

  /** Draws series of `{ label, points }`. Points are `[time, value]`, and all times are in seconds. */
  draw(series, { start, end, step }) {
    const peak = Math.max(0, ...series.flatMap(({ points }) => points.map(([, value]) => value)));
    Object.assign(this, { series, start, end, step, peak });
    const limit = this.limit?.value;
    // Include the limit only when usage approaches it. Otherwise it would flatten the line.
    const near = limit > 0 && peak > limit * 0.4;
    const top = Math.max(near ? limit : 0, peak) * 1.15 || 1;
    const y = (value) => (HEIGHT - 1 - (value / top) * HEIGHT).toFixed(1);
    const shapes = (points) => {
      const line = points.map(([time, value]) => `${this.x(time)},${y(value)}`);
      const [first, last] = [this.x(points[0][0]), this.x(points.at(-1)[0])];
      // The first point is repeated, so that a single sample is drawn as a dot.
      return [
        svg('polygon.under', { points: `${first},${HEIGHT} ${line.join(' ')} ${last},${HEIGHT}` }),
        svg('polyline.line', { points: [line[0], ...line].join(' ') }),
      ];
    };
    put(
      this.area,
      series.map(({ points }, at) => svg(`g.series-${at}`, segments(points, step).map(shapes))),
      near && svg('line.limit', { x1: 0, x2: WIDTH, y1: y(limit), y2: y(limit) }),
      this.cursor,
    );
    put(
      this.axis,
      [start, (start + end) / 2, end].map((time) => h('span', timeText(time, end - start))),
    );
    this.caption();
  }

  x(time) {
    return (((time - this.start) / (this.end - this.start)) * WIDTH).toFixed(1);
  }

  /** Shows the values at the step under the pointer. */
  point({ clientX }) {
    if (!this.series.length) return;
    const { left, width } = this.area.getBoundingClientRect();
    const time = this.start + Math.round((((clientX - left) / width) * (this.end - this.start)) / this.step) * this.step;
    for (const end of ['x1', 'x2']) this.cursor.setAttribute(end, this.x(time));
    this.caption(time);
  }

  /** Shows the values at `time`, or the current values and the peak. */
  caption(time) {
    const { series, format, limit } = this;
    if (!series.length) return;
    this.cursor.setAttribute('visibility', time ? 'visible' : 'hidden');
    const isShown = ([at]) => (time ? at === time : at >= this.end - this.step);
    put(
      this.values,
      series.map(({ label, points }, at) => {
        const point = points.findLast(isShown);
        const key = label && [h('i', { 'aria-hidden': 'true' }), `${label} `];
        return h(`span.series-${at}`, key, h('strong.number', point ? format(point[1]) : '–'));
      }),
    );
    const summary = `peak ${format(this.peak)}${limit?.value ? `, ${limit.label} ${format(limit.value)}` : ''}`;
    const hasPoints = series.some(({ points }) => points.length);
    put(this.note, time ? `at ${timeText(time, this.end - this.start)}` : hasPoints ? summary : 'no samples in this range');
  }
}
