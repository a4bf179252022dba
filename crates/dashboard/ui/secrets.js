// @ts-check
// Keeps a Secret's values, and copies of them, out of the page until the user asks to see them.

import { button, h, put } from './dom.js';

/** Matches the manifest of a Secret in JSON or YAML, also if it is quoted again. */
const SECRET_MANIFEST = /\bkind[\\"']*:\s*[\\"']*Secret\b/;
const VALUES = /\b(data|stringData)[\\"']*:/;

/**
 * Returns whether an object's YAML, or one of its annotations, may contain a Secret's values.
 *
 * That is true of every annotation of a Secret. kubectl, kapp, Rancher and others each store a copy under their own key
 * and in their own encoding, and it can hold earlier values too.
 * @param {{ kind: string }} kind
 * @param {string} text
 */
export const isSensitive = (kind, text) => kind.kind === 'Secret' || (SECRET_MANIFEST.test(text) && VALUES.test(text));

/**
 * Renders a button that shows and hides content. The content is not in the document while it is hidden.
 * @param {string} label
 * @param {() => Node} render
 */
export function concealed(label, render) {
  const container = h('span');
  const draw = (/** @type {boolean} */ isShown) => {
    const toggle = button(isShown ? 'Hide' : label, () => draw(!isShown).focus());
    put(container, toggle, ' ', isShown && render());
    return toggle;
  };

  draw(false);
  return container;
}
