// Reads the logs that the nodes retain: those of all pods of a workload, and those of deleted pods.
// @ts-check

import { json, lines, pathOf, query, request, Unreachable, whileConnected } from './api.js';
import { h } from './dom.js';
import { findKind, href } from './kinds.js';
import { QUERY_TIMEOUT } from './metrics.js';
import { selectorText } from './parts.js';

/**
 * @typedef {{ time: string, node: string, pod: string, container: string, text: string, warning?: string }} Entry
 * @typedef {{ namespace: string, pod?: string, labelSelector?: string, jobs?: string, container?: string }} Selection
 */

const PATH = '/mesh/v1/logs';

/** The number of lines loaded at first, and the most that the server returns for a download. */
const INITIAL_LINES = 2000;
export const DOWNLOAD_LINES = 10000;

/** Milliseconds before a stream that ended is requested again. */
const RETRY_INTERVAL = 2000;

/** Maximum number of a CronJob's Jobs that are selected by name. */
const MAX_NAMED_JOBS = 50;

/** The number of colors that tell pods apart: the ANSI colors from green to cyan. */
const COLORS = 5;

/** Returns the selection of a workload's pods, including deleted ones. @type {(workload: any, signal: AbortSignal) => Promise<Selection>} */
export async function podsOfWorkload({ kind, metadata: { namespace, name, uid }, spec }, signal) {
  if (kind === 'ReplicationController') return { namespace, labelSelector: selectorText({ matchLabels: spec.selector }) };
  if (kind !== 'CronJob') return { namespace, labelSelector: selectorText(spec.selector) };

  // A CronJob has no selector, and deletes its old Jobs. Only their names remain, which end in the scheduled minute.
  const generated = `${name}-([0-9]{8,}|manual-[a-z0-9]+)`;
  const { items } = await json(pathOf(findKind('batch', 'jobs'), namespace), { signal }).catch((error) =>
    error.code === 403 ? { items: [] } : Promise.reject(error),
  );
  const owned = items.filter((job) => job.metadata.ownerReferences?.some((owner) => owner.uid === uid));
  const named = owned.map((job) => job.metadata.name).filter((job) => !new RegExp(`^${generated}$`).test(job));

  return { namespace, labelSelector: 'job-name', jobs: [generated, ...named.slice(0, MAX_NAMED_JOBS)].join('|').replaceAll('.', '\\.') };
}

/** @type {(selection: Selection, options: object, signal: AbortSignal) => AsyncGenerator<Entry[]>} */
async function* entries(selection, options, signal) {
  const response = await request(PATH + query({ ...selection, ...options }), { signal, limit: QUERY_TIMEOUT });
  // The first batch is empty, so that the caller learns of a response that has no lines.
  yield [];
  for await (const batch of lines(response, signal)) yield batch.filter(Boolean).map((line) => JSON.parse(line));
}

/** Returns the newest lines as text. @type {(selection: Selection, withTimes: boolean, signal: AbortSignal) => Promise<Blob>} */
export async function downloadArchive(selection, withTimes, signal) {
  const format = (/** @type {Entry} */ { warning, time, pod, container, text }) =>
    warning ? `warning: ${warning}\n` : `${withTimes ? `${time} ` : ''}${pod}/${container} ${text}\n`;

  const parts = [];
  for await (const batch of entries(selection, { limit: DOWNLOAD_LINES }, signal)) parts.push(batch.map(format).join(''));
  return new Blob(parts);
}

/**
 * Shows the newest lines and follows the log until `signal` aborts.
 * @param {{ selection: Selection, view: any, label: (entry: Entry) => string, signal: AbortSignal }} options `label` names a line's source.
 */
export async function followArchive({ selection, view, label, signal }) {
  const colors = new Map();
  const lineOf = (/** @type {Entry} */ entry) => {
    const { time, text, pod, container, node } = entry;
    if (!colors.has(pod)) colors.set(pod, 2 + (colors.size % COLORS));

    const link = `${href(findKind('core', 'pods'), selection.namespace, pod, 'logs')}/${encodeURIComponent(container)}`;
    const attributes = { href: link, title: `${pod}/${container} on ${node}`, tabindex: '-1' };
    return { time, text, stream: `${pod}/${container}`, source: label(entry) && h(`a.source.f-${colors.get(pod)}`, attributes, label(entry)) };
  };

  while (!signal.aborted) {
    const controller = whileConnected(signal);
    try {
      /** @type {string[] | null} */
      let warnings = null;
      for await (const batch of entries(selection, { limit: INITIAL_LINES, follow: true }, controller.signal)) {
        // The nodes' lines arrive out of order, so there is no time to resume from. A new stream replaces the old lines.
        if (!warnings) {
          view.clear();
          view.showStatus('No lines are retained. New ones appear here.');
          warnings = [];
        }

        for (const { warning, node } of batch) {
          warnings = warning ? [...new Set([...warnings, warning])] : warnings.filter((text) => !text.includes(`"${node}"`));
        }
        view.showWarnings(warnings);
        view.add(batch.filter((entry) => !entry.warning).map(lineOf));
      }
      if (controller.signal.aborted) throw new Unreachable('The connection was lost. The log resumes when the server is reachable again.');
    } catch (error) {
      if (signal.aborted) return;
      view.showStatus(error.message);
    } finally {
      controller.abort();
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_INTERVAL));
  }
}
