// The summary of a CronJob: its schedule, and the runs whose Jobs still exist.
// @ts-check

import { pathOf } from './api.js';
import { h, put, state } from './dom.js';
import { ago, compare, condition } from './format.js';
import { findKind } from './kinds.js';
import { Live } from './live.js';
import { facts, objectLink, quiet, table, timeAgo, unavailable } from './sections.js';

const CONCURRENCY = {
  Allow: 'Runs may overlap',
  Forbid: 'No run starts while another is active',
  Replace: 'A new run replaces an active one',
};

/** How often ages and durations are refreshed, in milliseconds. */
const TICK = 5000;

export function cronJobSummary({ metadata, spec, status }, signal) {
  const container = h('div');

  const changed = (live) => {
    const jobs = [...live.items.values()].filter((job) => job.metadata.ownerReferences?.some(({ uid }) => uid === metadata.uid));
    jobs.sort((a, b) => compare(b.metadata.creationTimestamp, a.metadata.creationTimestamp));
    const runs = jobs.length ? table(['Job', 'Result', 'Started', 'Duration'], jobs, runCells) : quiet('None.');

    put(
      container,
      facts({
        Schedule: [spec.suspend && state('wait', 'Suspended'), h('code', spec.schedule), spec.timeZone && ` in ${spec.timeZone}`],
        'Last scheduled': timeAgo(status?.lastScheduleTime) ?? quiet('never'),
        'Last success': timeAgo(status?.lastSuccessfulTime) ?? quiet('never'),
        Concurrency: CONCURRENCY[spec.concurrencyPolicy],
        Images: spec.jobTemplate.spec.template.spec.containers.map(({ image }) => image).join(', '),
      }),
      h('h2', 'Runs', h('span.count', `keeps ${spec.successfulJobsHistoryLimit} successful and ${spec.failedJobsHistoryLimit} failed`)),
      unavailable(live, 'Jobs') ?? runs,
    );
  };

  const live = new Live(pathOf(findKind('batch', 'jobs'), metadata.namespace), { table: false, signal, changed });
  const timer = setInterval(live.emit, TICK);
  signal.addEventListener('abort', () => clearInterval(timer));

  changed(live);
  return container;
}

function runCells(job) {
  const { namespace, name, annotations } = job.metadata;
  const isManual = annotations?.['cronjob.kubernetes.io/instantiate'] === 'manual';
  const outcome = ['Complete', 'Failed'].map((type) => condition(job, type)).find((found) => found?.status === 'True');
  const end = outcome ? Date.parse(outcome.lastTransitionTime) : Date.now();

  return [
    [objectLink('batch', 'jobs', namespace, name), isManual && quiet(' manual')],
    resultOf(job, outcome),
    timeAgo(job.status?.startTime),
    ago(job.status?.startTime, end),
  ];
}

function resultOf(job, outcome) {
  if (!outcome) return state('wait', job.spec.suspend ? 'Suspended' : 'Running');
  if (outcome.type === 'Complete') return state('ok', 'Complete');
  return [state('bad', 'Failed'), h('div.small.quiet', outcome.message || outcome.reason)];
}
