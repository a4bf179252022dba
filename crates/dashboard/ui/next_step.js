// Finds the places in the dashboard where a suggested fix is carried out.
//
// A link only navigates within the dashboard, and is built only from valid names. The fix itself stays text.
// @ts-check

import { h, withCode } from './dom.js';
import { href, kinds, plural } from './kinds.js';

/**
 * @typedef {{ label: string, href: string }} Place
 * @typedef {{ layer: string, object: string, suggestedFix: string }} Cause
 * @typedef {{ node: string, name: string, subject?: string, suggestedFix: string }} Problem
 */

/** Captures the name of an object, a namespace, a container or a kind. */
const NAME = '([A-Za-z0-9][A-Za-z0-9.-]{0,252})';

/** Returns a regex in which each `*` captures a name. @param {string} template */
const pattern = (template) => new RegExp(template.replaceAll('*', NAME));

/** Returns the kind of this name, in any case. The core group comes first. @param {string} name */
const kindNamed = (name) => kinds().find((kind) => kind.kind.toLowerCase() === name.toLowerCase());

/** @type {(label: string, kindName: string, namespace: string, name: string, ...tab: string[]) => Place | undefined} */
function objectPlace(label, kindName, namespace, name, ...tab) {
  const kind = kindNamed(kindName);
  return kind && { label, href: [href(kind, namespace, name), ...tab].join('/') };
}

/** @type {(kindName: string, namespace: string, name: string) => Place | undefined} */
const open = (kindName, namespace, name) => objectPlace(`Open ${kindNamed(kindName)?.kind} ${name}`, kindName, namespace, name);

/** @type {(kindName: string, namespace: string, name: string) => Place | undefined} */
const edit = (kindName, namespace, name) => objectPlace(`Edit ${kindName} ${name}`, kindName, namespace, name, 'yaml');

/** Returns a kind's list, which also has the button that creates an object. @type {(kindName: string, namespace?: string) => Place | undefined} */
function listOf(kindName, namespace) {
  const kind = kindNamed(kindName);
  return kind && { label: `Open ${plural(kind)}${namespace ? ` in ${namespace}` : ''}`, href: namespace ? `${href(kind)}/${namespace}` : href(kind) };
}

/** Phrases of fixes, and their places. @type {[RegExp, (...names: string[]) => Place | undefined][]} */
const PHRASES = [
  [
    pattern('`kubectl -n * logs * -c * --previous`'),
    (namespace, pod, container) => objectPlace('Read the log of the last crash', 'Pod', namespace, pod, 'logs', container, 'previous'),
  ],
  [pattern('`kubectl -n * describe * *`'), (namespace, kind, name) => open(kind, namespace, name)],
  [pattern('`kubectl -n * events '), (namespace) => listOf('Event', namespace)],
  [pattern('`kubectl get nodes`'), () => listOf('Node')],
  [pattern('`kubectl uncordon *`'), (node) => open('Node', '', node)],
  [pattern('`kubectl delete apiservice *`'), (name) => open('APIService', '', name)],
  [pattern('`mesh ping '), () => ({ label: 'Open the network map', href: '#/network' })],
  [pattern('`mesh volume list`'), () => listOf('PersistentVolume')],
  [pattern('`mesh volume [a-z]+ */*'), (namespace, claim) => open('PersistentVolumeClaim', namespace, claim)],
  [pattern('^check the pods of Service */*'), (namespace, name) => open('Service', namespace, name)],
  [pattern('^create * */'), (kind, namespace) => listOf(kind, namespace)],
  [pattern('^create key \\S+ of * */*,'), (kind, namespace, name) => edit(kind, namespace, name)],
  [pattern('^stop processes on *,'), (node) => open('Node', '', node)],
];

/** @type {(fix: string) => Place[]} */
function placesNamedBy(fix) {
  return PHRASES.flatMap(([regex, place]) => {
    const found = regex.exec(fix);
    return found ? place(...found.slice(1)) : [];
  }).filter(Boolean);
}

/** Splits `Kind namespace/name` or `Kind name`. @param {string} text */
function parseObject(text) {
  const [, kind = '', namespace = '', name = ''] = pattern('^* (?:*/)?*$').exec(text) ?? [];
  return { kind, namespace, name };
}

/** @type {(cause: Cause) => (Place | undefined)[]} */
function placesOfCause({ layer, object, suggestedFix }) {
  const { kind, namespace, name } = parseObject(object);

  // The fix of a route can quote the route's author, so it is not searched.
  if (layer === 'route' || layer === 'service') return [edit(kind, namespace, name)];
  if (layer === 'listener') return [objectPlace(`Read the log of ${name}`, kind, namespace, name, 'logs'), listOf('Service', namespace)];
  if (suggestedFix.startsWith('create the claim')) return [listOf(kind, namespace)];

  const named = placesNamedBy(suggestedFix);
  return layer === 'node' || !named.length ? [open(kind, namespace, name), ...named] : named;
}

/** @type {(step: string, problem?: Problem) => (Place | undefined)[]} */
function placesOfProblem(step, problem) {
  if (problem?.name === 'storage classes') return [listOf('StorageClass')];
  if (problem?.name !== 'routes') return placesNamedBy(step);

  const { kind, namespace, name } = parseObject(problem.subject ?? '');
  return [edit(kind, namespace, name)];
}

/** @type {(title: string, fix: string, places: (Place | undefined)[]) => HTMLElement} */
function draw(title, fix, places) {
  const links = places.filter(Boolean).map((place) => [' ', h('a', { href: place.href }, place.label)]);
  return h('div.step', h('span.quiet', `${title}: `, withCode(fix)), links);
}

/** Renders the next step for a workload that is down or degraded. @type {(cause: Cause) => HTMLElement} */
export const causeStep = (cause) => draw('Next step', cause.suggestedFix, placesOfCause(cause));

/** Renders the steps for a problem and its consequences. @type {(steps: string[], problems: Problem[]) => HTMLElement[]} */
export function problemSteps(steps, problems) {
  return steps.map((step, index) => {
    const source = problems.find((problem) => problem.suggestedFix.includes(step));
    return draw(steps.length > 1 ? `Step ${index + 1}` : 'Next step', step, placesOfProblem(step, source));
  });
}
