// A JSON document that is kept current by polling.
// @ts-check

import { json, poll } from './api.js';

/** How late a response may be before the previous one counts as stale, in milliseconds. */
const GRACE_TIME = 5000;

/**
 * Has the same `phase` and `error` as a `Live` list.
 * @template T
 */
export class Polled {
  /** The latest response. It is kept while the server fails, but not once access is denied. @type {T | null} */
  value = null;
  /** @type {'loading' | 'live' | 'stale' | 'denied'} */
  phase = 'loading';
  /** @type {(Error & { code?: number }) | null} */
  error = null;
  /** When `value` arrived. @type {Date | null} */
  updated = null;

  /**
   * @param {string} path
   * @param {{ interval: number, signal: AbortSignal, changed: () => void }} options `interval` is in milliseconds.
   */
  constructor(path, { interval, signal, changed }) {
    const update = (/** @type {Partial<Polled<T>>} */ fields) => {
      Object.assign(this, fields);
      if (!signal.aborted) changed();
    };

    const load = async () => {
      // A request to a dead machine hangs for much longer than it takes the data to become wrong.
      const overdue = setTimeout(() => update({ phase: 'stale' }), GRACE_TIME);
      try {
        update({ value: await json(path, { signal }), phase: 'live', error: null, updated: new Date() });
      } catch (error) {
        // `poll` backs off after an error, which would hide the recovery from an election.
        if ([401, 403, 404].includes(error.code)) throw error;
        update({ phase: 'stale', error });
      } finally {
        clearTimeout(overdue);
      }
    };

    poll(load, (error) => update({ value: null, phase: 'denied', error }), interval, signal);
  }
}
