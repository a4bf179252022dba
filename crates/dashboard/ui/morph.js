// Updates a part of the page in place, so that the focus, selected text, tooltips and scroll positions survive.
// @ts-check

import { h } from './dom.js';

/** @type {(node: Node) => string} */
const identityOf = (node) => `${node.nodeName} ${node instanceof Element ? node.getAttribute('data-key') : ''}`;

/**
 * Like `put`, but reuses each element that has the same tag and `data-key`. Listeners and inline styles are not copied,
 * so the children must have none.
 * @param {Element} element
 * @param {...unknown} children
 */
export function morph(element, ...children) {
  morphChildren(element, h('div', children));
}

/** @type {(current: Node, desired: Node) => void} */
function morphChildren(current, desired) {
  const unused = Map.groupBy(current.childNodes, identityOf);
  const children = [...desired.childNodes].map((child) => {
    const reused = unused.get(identityOf(child))?.shift();
    if (reused) morphNode(reused, child);
    return reused ?? child;
  });

  // Remove first, because an element that has to be moved loses the focus.
  for (const child of [...unused.values()].flat()) current.removeChild(child);

  let next = current.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else current.insertBefore(child, next);
  }
}

/** @type {(current: Node, desired: Node) => void} */
function morphNode(current, desired) {
  if (current.isEqualNode(desired)) return;
  if (!(current instanceof Element && desired instanceof Element)) {
    current.nodeValue = desired.nodeValue;
    return;
  }

  for (const name of current.getAttributeNames()) {
    if (!desired.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of desired.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  morphChildren(current, desired);
}
