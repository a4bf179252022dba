// A parser for the subset of YAML used in manifests and kubeconfigs. It only has to identify a document; the server parses it
// fully. Not supported: anchors, tags and multi-line plain scalars.

const KEY = /^("(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|[^\s#"'[{][^#]*?):(?:\s+(.*))?$/;

/** Splits a file into its non-empty documents, keeping their text unchanged. */
export function documents(text) {
  return text.split(/^---(?:[ \t].*)?$/m).filter((part) => part.split('\n').some((line) => /^\s*[^\s#]/.test(line)));
}

/** Parses one document. */
export function parse(text) {
  const trimmed = text.trim();
  if (trimmed.startsWith('{')) {
    try {
      return JSON.parse(trimmed);
    } catch {
      return new Flow(trimmed).value();
    }
  }
  const lines = text.split('\n').flatMap((raw, number) => {
    const line = raw.replace(/\s+$/, '');
    return [{ indent: line.length - line.trimStart().length, text: line.trimStart(), number }];
  });
  return new Block(lines).value(0);
}

const QUOTED = /^$|^[\s\-?:,[\]{}#&*!|>'"%@`=~]|[:#]\s|:$|\s#|\s$|^(null|true|false|yes|no|on|off|y|n)$|^[-+.\d]/i;

function scalarText(value, indent) {
  if (typeof value !== 'string') return String(value);
  if (value.includes('\n') && !/^\s/.test(value)) {
    const end = value.endsWith('\n') ? '' : '-';
    const lines = value.replace(/\n$/, '').split('\n');
    return `|${end}\n${lines.map((line) => line && `${' '.repeat(indent)}${line}`).join('\n')}`;
  }
  return QUOTED.test(value) ? JSON.stringify(value) : value;
}

/** Formats a value as block-style YAML, for display. */
export function dump(value, indent = 0) {
  const space = ' '.repeat(indent);
  const empty = (v) => v === null || typeof v !== 'object' || !Object.keys(v).length;
  const short = (v) => (v && typeof v === 'object' ? (Array.isArray(v) ? '[]' : '{}') : scalarText(v, indent + 2));
  if (empty(value)) return `${space}${short(value)}\n`;
  if (Array.isArray(value)) {
    return value.map((one) => (empty(one) ? `${space}- ${short(one)}\n` : `${space}- ${dump(one, indent + 2).slice(indent + 2)}`)).join('');
  }
  const entries = Object.entries(value);
  return entries
    .map(
      ([key, one]) =>
        `${space}${scalarText(key, 0)}:${empty(one) ? ` ${short(one)}\n` : `\n${dump(one, Array.isArray(one) ? indent : indent + 2)}`}`,
    )
    .join('');
}

class Block {
  at = 0;

  constructor(lines) {
    this.lines = lines;
  }

  /** Returns the next line that is not blank, a comment or a document marker. */
  peek() {
    while (this.at < this.lines.length && /^(#.*|---.*|)$/.test(this.lines[this.at].text)) this.at += 1;
    return this.lines[this.at];
  }

  value(least) {
    const line = this.peek();
    if (!line || line.indent < least) return null;
    return /^-(\s|$)/.test(line.text) ? this.sequence(line.indent) : this.mapping(line.indent);
  }

  sequence(indent) {
    const items = [];
    for (let line = this.peek(); line?.indent === indent && /^-(\s|$)/.test(line.text); line = this.peek()) {
      const inner = line.text.slice(1).trimStart();
      if (!inner || inner.startsWith('#')) {
        this.at += 1;
        items.push(this.value(indent + 1));
      } else if (KEY.test(inner) || /^-\s/.test(inner)) {
        // `- name: a`: a mapping whose first line is this one.
        const deeper = indent + line.text.length - inner.length;
        this.lines[this.at] = { ...line, indent: deeper, text: inner };
        items.push(this.value(deeper));
      } else {
        this.at += 1;
        items.push(this.scalar(inner, indent));
      }
    }
    return items;
  }

  mapping(indent) {
    const map = {};
    for (let line = this.peek(); line?.indent === indent; line = this.peek()) {
      const [, key, rest] = KEY.exec(line.text) || [];
      if (key === undefined) throw new Error(`line ${line.number + 1} is not of the form “key: value”`);
      this.at += 1;
      const next = this.peek();
      const list = next?.indent === indent && /^-(\s|$)/.test(next.text);
      const empty = rest === undefined || rest.startsWith('#');
      // Use defineProperty below, so that `__proto__` is an ordinary key.
      const value = empty ? (list ? this.sequence(indent) : this.value(indent + 1)) : this.scalar(rest, indent);
      Object.defineProperty(map, plain(key), { value, enumerable: true, configurable: true, writable: true });
    }
    return map;
  }

  scalar(text, indent) {
    if (/^[|>]/.test(text)) return this.literal(indent, text[0] === '>' ? ' ' : '\n');
    if (!/^[[{]/.test(text)) return plain(text);
    // A flow collection may span several lines.
    let whole = text;
    while (depth(whole) > 0 && this.at < this.lines.length) whole += ` ${this.lines[this.at++].text}`;
    return new Flow(whole).value();
  }

  literal(indent, joint) {
    const found = [];
    while (this.at < this.lines.length && (!this.lines[this.at].text || this.lines[this.at].indent > indent))
      found.push(this.lines[this.at++]);
    const least = Math.min(...found.filter((line) => line.text).map((line) => line.indent));
    return found.map((line) => ' '.repeat(Math.max(0, line.indent - least)) + line.text).join(joint);
  }
}

const depth = (text) =>
  [...text.replace(/"(?:[^"\\]|\\.)*"|'[^']*'/g, '')].reduce((d, c) => d + ('[{'.includes(c) ? 1 : ']}'.includes(c) ? -1 : 0), 0);

function plain(text) {
  const trimmed = text.trim();
  const quoted = /^("(?:[^"\\]|\\.)*"|'(?:[^']|'')*')/.exec(trimmed)?.[0];
  if (quoted?.[0] === '"') {
    try {
      return JSON.parse(quoted);
    } catch {
      return quoted.slice(1, -1);
    }
  }
  if (quoted) return quoted.slice(1, -1).replaceAll("''", "'");
  const bare = trimmed.replace(/\s+#.*$/, '');
  if (/^(null|~|)$/.test(bare)) return null;
  if (/^(true|false)$/.test(bare)) return bare === 'true';
  return /^-?(0|[1-9]\d*)(\.\d+)?$/.test(bare) ? Number(bare) : bare;
}

/** Parses flow style, such as `{ a: [b, "c"] }`, which includes JSON. */
class Flow {
  constructor(text) {
    this.parts =
      text.match(/"(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|[[\]{},]|:(?=[\s"'[{]|$)|(?:[^\s[\]{},:"']|:(?!\s|$)|[ \t]+(?=[^\s[\]{},:#"']))+/g) ||
      [];
    this.at = 0;
  }

  value() {
    const part = this.parts[this.at++];
    if (part === undefined) throw new Error('a bracket is not closed');
    if (part === '[') return this.until(']', [], (items) => items.push(this.value()));
    if (part !== '{') return plain(part);
    return this.until('}', {}, (map) => {
      const key = plain(this.parts[this.at++] ?? '');
      const value = this.parts[this.at] === ':' ? (this.at++, this.value()) : null;
      Object.defineProperty(map, key, { value, enumerable: true, configurable: true, writable: true });
    });
  }

  until(end, into, one) {
    while (this.at < this.parts.length && this.parts[this.at] !== end) {
      if (this.parts[this.at] === ',') this.at += 1;
      else one(into);
    }
    this.at += 1;
    return into;
  }
}
