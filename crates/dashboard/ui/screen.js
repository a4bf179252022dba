// A terminal emulator without a display: text in, rows of cells out. Implements enough of xterm for shells, pagers, editors and `top`.
// Spec: https://invisible-island.net/xterm/ctlseqs/ctlseqs.html. Not supported: mouse, sixel, left and right margins.

import { PLAIN, restyle } from './ansi.js';

/** The number of scrollback rows. */
const SCROLLBACK_ROWS = 2000;

/** Maximum length of an escape sequence. Longer ones are discarded. */
const MAX_SEQUENCE = 4096;

const LINES = {
  j: '┘',
  k: '┐',
  l: '┌',
  m: '└',
  n: '┼',
  q: '─',
  t: '├',
  u: '┤',
  v: '┴',
  w: '┬',
  x: '│',
  a: '▒',
  '`': '◆',
  f: '°',
  g: '±',
  o: '⎺',
  p: '⎻',
  r: '⎼',
  s: '⎽',
  y: '≤',
  z: '≥',
  '~': '·',
};

const WIDE =
  /[\u1100-\u115f\u2e80-\u303e\u3041-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60\uffe0-\uffe6]|\p{Emoji_Presentation}/u;
const COMBINING = /^[\p{Mn}\u200d\ufe0f]$/u;

const BLANK = Object.freeze([' ', PLAIN]);

export class Screen {
  scrollback = [];
  modes = { wrap: true, cursor: true };
  style = PLAIN;
  rest = '';

  /** `reply` receives the terminal's responses to queries, such as the cursor position. */
  constructor(columns, rows, reply) {
    Object.assign(this, { columns, rows, reply, x: 0, y: 0, top: 0, bottom: rows - 1, saved: null });
    this.grid = Array.from({ length: rows }, () => this.blank());
    this.other = null;
  }

  blank() {
    const { back } = this.style;
    return Array(this.columns).fill(back === undefined ? BLANK : [' ', { back }]);
  }

  resize(columns, rows) {
    this.columns = columns;
    const fit = (grid) => grid.map((row) => [...row.slice(0, columns), ...Array(Math.max(0, columns - row.length)).fill(BLANK)]);
    this.grid = fit(this.grid);
    if (this.other) this.other.grid = fit(this.other.grid);
    while (this.grid.length > rows) {
      // Remove the rows below the cursor first.
      if (this.y < this.grid.length - 1) this.grid.pop();
      else {
        this.keep(this.grid.shift());
        this.y -= 1;
      }
    }
    while (this.grid.length < rows) this.grid.push(Array(columns).fill(BLANK));
    Object.assign(this, { rows, top: 0, bottom: rows - 1, x: Math.min(this.x, columns - 1) });
  }

  keep(row) {
    if (this.other) return;
    this.scrollback.push(row);
    if (this.scrollback.length > SCROLLBACK_ROWS + 500) this.scrollback.splice(0, 500);
  }

  write(text) {
    const all = this.rest + text;
    this.rest = '';
    let at = 0;
    while (at < all.length) {
      const code = all.codePointAt(at);
      if (code === 27) {
        const used = this.escape(all, at);
        if (!used) {
          this.rest = all.length - at > MAX_SEQUENCE ? '' : all.slice(at);
          return;
        }
        at += used;
      } else if (code < 32 || code === 127) {
        this.control(code);
        at += 1;
      } else {
        const character = String.fromCodePoint(code);
        this.print(character);
        at += character.length;
      }
    }
  }

  control(code) {
    if (code === 10 || code === 11 || code === 12) this.feed();
    else if (code === 13) this.x = 0;
    else if (code === 8) this.x = Math.max(0, Math.min(this.x, this.columns - 1) - 1);
    else if (code === 9) this.x = Math.min(this.columns - 1, (Math.floor(this.x / 8) + 1) * 8);
    else if (code === 14 || code === 15) this.shifted = code === 14;
  }

  print(character) {
    if (COMBINING.test(character)) {
      const before = this.grid[this.y][Math.max(0, this.x - 1)];
      this.grid[this.y][Math.max(0, this.x - 1)] = [before[0] + character, before[1]];
      return;
    }
    const shown = (this.shifted ? this.second : this.drawing) ? LINES[character] || character : character;
    const width = shown > '\u10ff' && WIDE.test(shown) ? 2 : 1;
    // Wrapping is deferred until the next character is printed.
    if (this.x + width > this.columns) {
      if (this.modes.wrap) {
        this.x = 0;
        this.feed();
      } else this.x = this.columns - width;
    }
    const row = this.grid[this.y];
    if (this.modes.insert) row.splice(this.x, 0, ...Array(width).fill(BLANK)) && (row.length = this.columns);
    row[this.x] = [shown, this.style];
    if (width === 2) row[this.x + 1] = ['', this.style];
    this.x += width;
    this.last = character;
  }

  feed() {
    if (this.y === this.bottom) this.scroll(1);
    else if (this.y < this.rows - 1) this.y += 1;
  }

  /** Scrolls the region between the margins up, or down if `by` is negative. */
  scroll(by, top = this.top) {
    for (let i = 0; i < Math.min(Math.abs(by), this.bottom - top + 1); i += 1) {
      if (by > 0) {
        const [row] = this.grid.splice(top, 1);
        if (top === 0) this.keep(row);
        this.grid.splice(this.bottom, 0, this.blank());
      } else {
        this.grid.splice(this.bottom, 1);
        this.grid.splice(top, 0, this.blank());
      }
    }
  }

  /** Handles an escape sequence and returns its length, or 0 if it is incomplete. */
  escape(all, at) {
    const kind = all[at + 1];
    if (kind === undefined) return 0;
    if (kind === '[') {
      const match = /^\x1b\[([<=>?]?)([\d;:]*)([ -/]*)([@-~])/.exec(all.slice(at, at + MAX_SEQUENCE));
      if (!match) return /^\x1b\[[\d;:<=>? -/]*$/.test(all.slice(at, at + MAX_SEQUENCE)) ? 0 : 2;
      const [whole, mark, parameters, between, final] = match;
      if (!between || final === 'p') this.sequence(mark + final, parameters ? parameters.split(/[;:]/).map(Number) : []);
      return whole.length;
    }
    if (']P_^X'.includes(kind)) {
      // Skip string sequences, such as those that set the title or colors.
      const end = /\x07|\x1b\\/.exec(all.slice(at + 2));
      return end ? end.index + end[0].length + 2 : 0;
    }
    if ('()*+#% '.includes(kind)) {
      if (all[at + 2] === undefined) return 0;
      if (kind === '(') this.drawing = all[at + 2] === '0';
      if (kind === ')') this.second = all[at + 2] === '0';
      return 3;
    }
    this.short(kind);
    return 2;
  }

  short(kind) {
    if (kind === '7') this.save();
    else if (kind === '8') this.restore();
    else if (kind === 'D') this.feed();
    else if (kind === 'E') ((this.x = 0), this.feed());
    else if (kind === 'M') this.y === this.top ? this.scroll(-1) : (this.y = Math.max(0, this.y - 1));
    else if (kind === 'c') Object.assign(this, new Screen(this.columns, this.rows, this.reply), { scrollback: this.scrollback });
    else if (kind === '=' || kind === '>') this.modes.keypad = kind === '=';
  }

  save() {
    this.saved = { x: this.x, y: this.y, style: this.style, drawing: this.drawing };
  }

  restore() {
    Object.assign(this, this.saved || { x: 0, y: 0, style: PLAIN, drawing: false });
  }

  sequence(name, parameters) {
    const one = Math.max(1, parameters[0] || 1);
    const to = (x, y) => {
      this.x = Math.max(0, Math.min(this.columns - 1, x));
      this.y = Math.max(0, Math.min(this.rows - 1, y));
    };
    const x = Math.min(this.x, this.columns - 1);
    const moves = {
      A: () => to(x, Math.max(this.y >= this.top ? this.top : 0, this.y - one)),
      B: () => to(x, Math.min(this.y <= this.bottom ? this.bottom : this.rows, this.y + one)),
      C: () => to(x + one, this.y),
      D: () => to(x - one, this.y),
      E: () => to(0, this.y + one),
      F: () => to(0, this.y - one),
      G: () => to(one - 1, this.y),
      '`': () => to(one - 1, this.y),
      a: () => to(x + one, this.y),
      d: () => to(x, one - 1),
      e: () => to(x, this.y + one),
      H: () => to((parameters[1] || 1) - 1, one - 1 + (this.modes.origin ? this.top : 0)),
      I: () => to((Math.floor(x / 8) + one) * 8, this.y),
      Z: () => to((Math.ceil(x / 8) - one) * 8, this.y),
      J: () => this.eraseScreen(parameters[0] || 0),
      K: () => this.eraseLine(parameters[0] || 0),
      L: () => this.y >= this.top && this.y <= this.bottom && this.scroll(-one, this.y),
      M: () => this.y >= this.top && this.y <= this.bottom && this.shiftUp(one),
      P: () => this.splice(x, one, 0),
      '@': () => this.splice(x, 0, one),
      X: () => this.fill(this.y, x, x + one),
      S: () => this.scroll(one),
      T: () => this.scroll(-one),
      b: () => this.last && [...Array(Math.min(one, this.columns * this.rows))].forEach(() => this.print(this.last)),
      m: () => (this.style = restyle(this.style, parameters)),
      r: () => this.margins(parameters),
      s: () => this.save(),
      u: () => this.restore(),
      h: () => parameters.includes(4) && (this.modes.insert = true),
      l: () => parameters.includes(4) && (this.modes.insert = false),
      n: () => this.reply(parameters[0] === 6 ? `\x1b[${this.y + 1};${x + 1}R` : '\x1b[0n'),
      c: () => this.reply('\x1b[?1;2c'),
      '>c': () => this.reply('\x1b[>0;10;0c'),
      '?h': () => parameters.forEach((mode) => this.mode(mode, true)),
      '?l': () => parameters.forEach((mode) => this.mode(mode, false)),
    };
    if (Object.hasOwn(moves, name)) moves[name]();
  }

  margins([from, to]) {
    const [top, bottom] = [(from || 1) - 1, Math.min(this.rows, to || this.rows) - 1];
    if (top < bottom) Object.assign(this, { top, bottom, x: 0, y: this.modes.origin ? top : 0 });
  }

  /** Deletes rows at the cursor without adding them to the scrollback. */
  shiftUp(count) {
    for (let i = 0; i < Math.min(count, this.bottom - this.y + 1); i += 1) {
      this.grid.splice(this.y, 1);
      this.grid.splice(this.bottom, 0, this.blank());
    }
  }

  splice(x, gone, put) {
    const row = this.grid[this.y];
    const [left, blank] = [this.columns, this.blank()[0]];
    row.splice(x, Math.min(gone, left), ...Array(Math.min(put, left)).fill(blank));
    row.length = Math.min(row.length, this.columns);
    while (row.length < this.columns) row.push(blank);
  }

  fill(y, from, to) {
    const [blank] = this.blank();
    for (let x = from; x < Math.min(to, this.columns); x += 1) this.grid[y][x] = blank;
  }

  eraseLine(extent) {
    this.fill(this.y, extent === 0 ? this.x : 0, extent === 1 ? this.x + 1 : this.columns);
  }

  eraseScreen(extent) {
    if (extent === 3) this.scrollback = [];
    if (extent < 2) this.eraseLine(extent);
    const [from, to] = extent === 0 ? [this.y + 1, this.rows] : [0, extent === 1 ? this.y : this.rows];
    if (extent < 3) for (let y = from; y < to; y += 1) this.grid[y] = this.blank();
  }

  mode(number, on) {
    const names = { 1: 'application', 6: 'origin', 7: 'wrap', 25: 'cursor', 2004: 'brackets' };
    if (number in names) this.modes[names[number]] = on;
    if (number === 1048 || number === 1049) on ? this.save() : undefined;
    if ([47, 1047, 1049].includes(number) && on !== Boolean(this.other)) {
      if (on) {
        this.other = { grid: this.grid };
        this.grid = Array.from({ length: this.rows }, () => this.blank());
      } else {
        const { grid } = this.other;
        this.other = null;
        this.grid = grid;
        this.resize(this.columns, this.rows);
      }
    }
    if (!on && (number === 1048 || number === 1049)) this.restore();
  }
}
