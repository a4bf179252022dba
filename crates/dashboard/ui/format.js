// Formats and classifies numbers, times and statuses.
// @ts-check

/** Formats an age as kubectl does: `5s`, `3m`, `2h10m` or `4d`. */
export function ago(time, now = Date.now()) {
  if (!time) return '–';
  const seconds = Math.max(0, Math.round((now - Date.parse(time)) / 1000));
  if (seconds < 120) return `${seconds}s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 10) return seconds % 60 ? `${minutes}m${seconds % 60}s` : `${minutes}m`;
  if (minutes < 180) return `${minutes}m`;
  const hours = Math.floor(minutes / 60);
  if (hours < 8) return minutes % 60 ? `${hours}h${minutes % 60}m` : `${hours}h`;
  if (hours < 48) return `${hours}h`;
  const days = Math.floor(hours / 24);
  return days < 730 ? `${days}d` : `${Math.floor(days / 365)}y`;
}

/** Parses such an age into seconds, for sorting. */
export const seconds = (text) =>
  [...String(text).matchAll(/(\d+)([smhdy])/g)].reduce(
    (sum, [, number, unit]) => sum + Number(number) * { s: 1, m: 60, h: 3600, d: 86400, y: 31536000 }[unit],
    0,
  );

const SCALE = { n: 1e-9, u: 1e-6, m: 1e-3, '': 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 };
const BINARY = { Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50, Ei: 2 ** 60 };

/** Parses a quantity such as `250m`, `1Gi` or `1e3`. */
export function amount(quantity) {
  const [, digits, suffix] = /^([+-]?[\d.]+(?:[eE][+-]?\d+)?)([A-Za-z]*)$/.exec(String(quantity ?? 0)) || [];
  return digits ? Number(digits) * (BINARY[suffix] ?? SCALE[suffix] ?? 1) : 0;
}

export function bytes(number) {
  const units = ['B', 'Ki', 'Mi', 'Gi', 'Ti', 'Pi'];
  let at = 0;
  let value = number;
  while (value >= 1000 && at < units.length - 1) {
    value /= 1024;
    at += 1;
  }
  return `${value >= 100 || at === 0 ? Math.round(value) : value.toFixed(1)} ${units[at]}`;
}

export const cores = (number) => (number < 1 ? `${Math.round(number * 1000)}m` : number.toFixed(number < 10 ? 2 : 1));

/** Formats microseconds as milliseconds. */
export const milliseconds = (micros) => (micros === null ? '–' : `${(micros / 1000).toFixed(micros < 10000 ? 1 : 0)} ms`);

const OK = ['running', 'ready', 'active', 'bound', 'true', 'available', 'established', 'approved', 'issued', 'healthy', 'synced'];
const DONE = ['completed', 'succeeded', 'complete', 'released', 'schedulingdisabled'];
const WAIT = [
  'pending',
  'containercreating',
  'podinitializing',
  'terminating',
  'waiting',
  'suspended',
  'unknown',
  'progressing',
  'schedulinggated',
];
const BAD = /fail|error|err[A-Z]|backoff|crash|evicted|notready|oom|invalid|lost|denied|deadline|neverpull|false|unhealthy|degraded/i;

/** Classifies a status as `ok`, `done`, `wait`, `bad` or `none`. */
export function level(word) {
  const first = String(word).split(/[,\s]/)[0];
  const lower = first.toLowerCase();
  if (BAD.test(word)) return 'bad';
  if (OK.includes(lower)) return String(word).includes('SchedulingDisabled') ? 'wait' : 'ok';
  if (DONE.includes(lower)) return 'done';
  return WAIT.includes(lower) || lower.startsWith('init:') || lower.endsWith('unknown') ? 'wait' : 'none';
}

/** Classifies a ready count such as `2/3`. Returns `null` for other text. */
export function share(cell) {
  const [, ready, desired] = /^(\d+)\/(\d+)$/.exec(cell) || [];
  if (desired === undefined) return null;
  return ready === desired ? (desired === '0' ? 'done' : 'ok') : ready === '0' ? 'bad' : 'wait';
}

/** Compares names in natural order, so that `node-2` sorts before `node-10`. */
export const compare = new Intl.Collator('en', { numeric: true }).compare;

/** Returns an object's first condition of this type. */
export const condition = (object, type) => object.status?.conditions?.find((c) => c.type === type);

/** Joins items as `a, b and c`. */
export function list(items) {
  return items.length < 2 ? items.join('') : `${items.slice(0, -1).join(', ')} and ${items.at(-1)}`;
}

export const count = (number, one, many = `${one}s`) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;
