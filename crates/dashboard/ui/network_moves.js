// Notices the pods, volumes and addresses that appear on a node while the network map is open.
// @ts-check

/** @import { Item } from './network_model.js' */

/** How long an arrival is marked, and how long an item that has disappeared is remembered, in milliseconds. */
const MEMORY_TIME = 180000;

export class Moves {
  /** By the key of an item. @type {Map<string, { node: string, seen: number, arrived: number, text: string }>} */
  places = new Map();
  hasBaseline = false;

  /**
   * @param {Item[]} items All items that are on a node.
   * @param {boolean} hasAllPods Whether the list of pods has loaded, so that any further pod is new.
   * @param {number} now In milliseconds.
   */
  observe(items, hasAllPods, now) {
    for (const [key, holders] of Map.groupBy(items, (item) => item.key)) {
      const known = this.places.get(key);
      const [{ node, type }] = holders;

      // An address can have a holder at each site.
      if (holders.some((item) => item.node === known?.node)) known.seen = now;
      else if (known) this.places.set(key, { node, seen: now, arrived: now, text: holders.length > 1 ? '' : `from ${known.node}` });
      else this.places.set(key, { node, seen: now, arrived: now, text: type === 'pod' && this.hasBaseline ? 'new' : '' });
    }
    this.hasBaseline = hasAllPods;

    for (const [key, place] of this.places) {
      if (now - place.arrived > MEMORY_TIME) place.text = '';
      if (now - place.seen > MEMORY_TIME) this.places.delete(key);
    }
  }

  /** Returns `new` or `from NODE` for an item that arrived recently, and otherwise an empty string. @type {(item: Item) => string} */
  arrival({ key, node }) {
    const place = this.places.get(key);
    return place?.node === node ? place.text : '';
  }
}
