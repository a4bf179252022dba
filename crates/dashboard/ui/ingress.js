// The summary of an Ingress: each host with its rules, certificate and error rate.
// @ts-check

import { pathOf } from './api.js';
import { covers, parseCertificate } from './certificate.js';
import { h, put, state, throttle, userText } from './dom.js';
import { count } from './format.js';
import { findKind } from './kinds.js';
import { follow } from './live.js';
import { pollQuery } from './metrics.js';
import { facts, objectLink, quiet, table, unavailable } from './sections.js';

/** Maximum number of hosts that are shown. Each can need a watch for its Secret. */
const MAX_HOSTS = 50;

/** The period in which requests are counted. */
const WINDOW_MINUTES = 5;

/** From this share of 5xx responses, the error rate is shown as a failure. */
const HIGH_ERROR_RATE = 0.05;

/** Issuers renew with a third of the lifetime left. With less than this share, the renewal is overdue. */
const OVERDUE_LIFETIME = 0.2;

export function ingressSummary(ingress, signal) {
  const { metadata, spec, status } = ingress;
  const allHosts = hostsOf(spec);
  const hosts = allHosts.slice(0, MAX_HOSTS);
  const addresses = status?.loadBalancer?.ingress?.map(({ ip, hostname }) => ip || hostname);

  const container = h('div');
  const secrets = new Map();
  let traffic = { samples: null, notice: '' };
  const draw = throttle(() =>
    put(
      container,
      facts({
        Class: spec.ingressClassName ?? metadata.annotations?.['kubernetes.io/ingress.class'],
        Addresses: addresses?.join(', ') || state('wait', 'none yet'),
        'Default backend': spec.defaultBackend && backendOf(spec.defaultBackend, metadata.namespace),
        Requests: [trafficOf(traffic.samples), h('div.stale', traffic.notice)],
      }),
      hosts.map((host) => hostSection(host, metadata.namespace, secrets.get(host.tls?.secretName), traffic.samples)),
      allHosts.length > MAX_HOSTS && h('p.quiet', `Showing ${MAX_HOSTS} of ${allHosts.length} hosts.`),
    ),
  );

  for (const name of new Set(hosts.map(({ tls }) => tls?.secretName).filter(Boolean))) {
    secrets.set(name, follow(pathOf(findKind('core', 'secrets'), metadata.namespace), name, { watched: true, signal, changed: draw }));
  }
  pollQuery(requestsQuery(metadata), signal, (result) => {
    traffic = result;
    draw();
  });

  draw();
  return container;
}

/** Groups the paths by host, and finds each host's `tls` entry. The empty name stands for any host. */
function hostsOf({ rules = [], tls = [] }) {
  const rulesByHost = Map.groupBy(rules, (rule) => rule.host ?? '');

  // These hosts use the default backend, the rules without a host, or another Ingress's rules.
  for (const name of tls.flatMap((entry) => entry.hosts ?? [])) {
    if (!rulesByHost.has(name) && !name.startsWith('*')) rulesByHost.set(name, []);
  }

  return [...rulesByHost].map(([name, hostRules]) => ({
    name,
    paths: hostRules.flatMap((rule) => rule.http?.paths ?? []),
    tls:
      tls.find((entry) => entry.hosts?.includes(name)) ??
      tls.find((entry) => covers(entry.hosts ?? [], name)) ??
      tls.find((entry) => !entry.hosts?.length),
  }));
}

/** Avoids `increase`, which would miss the first errors: a status has no series until it occurs. */
function requestsQuery({ namespace, name }) {
  const total = `nginx_ingress_controller_requests{namespace=${JSON.stringify(namespace)},ingress=${JSON.stringify(name)}}`;
  return `sum by (host, path, status) ((${total} - ${total} offset ${WINDOW_MINUTES}m) >= 0 or ${total})`;
}

function hostSection(host, namespace, secretWatch, samples) {
  const { name, paths, tls } = host;
  const isAddress = name && !name.startsWith('*');
  const hostSamples = samples?.filter(({ labels }) => (labels.host ?? '') === name);

  const cellsOf = ({ path, pathType, backend }) => {
    const pathSamples = hostSamples?.filter(({ labels }) => (labels.path ?? '') === (path ?? ''));
    return [h('code', path || '/'), pathType, backendOf(backend, namespace), ...requestCells(pathSamples)];
  };

  return h(
    'section.host',
    h('h2', isAddress ? userText(`${tls ? 'https' : 'http'}://${name}`) : name || 'Any host'),
    facts({
      Certificate: secretWatch ? certificateOf(name, secretWatch) : quiet('This Ingress names none.'),
      Secret: tls?.secretName && objectLink('core', 'secrets', namespace, tls.secretName),
    }),
    paths.length > 0 && table(['Path', 'Match', 'Backend', 'Requests', 'Errors (5xx)'], paths, cellsOf),
  );
}

function backendOf({ service, resource }, namespace) {
  if (!service) return `${resource.kind} ${resource.name}`;
  return [objectLink('core', 'services', namespace, service.name), `:${service.port.name || service.port.number}`];
}

const sum = (samples) => samples.reduce((total, { value }) => total + value, 0);

function errorRate(samples) {
  const rate = sum(samples.filter(({ labels }) => labels.status?.startsWith('5'))) / sum(samples);
  const text = rate.toLocaleString('en', { style: 'percent', maximumSignificantDigits: 3 });

  if (rate === 0) return state('ok', text);
  return state(rate < HIGH_ERROR_RATE ? 'wait' : 'bad', text);
}

function requestCells(samples) {
  if (!samples || !sum(samples)) return [quiet('–'), quiet('–')];
  return [sum(samples).toLocaleString('en'), errorRate(samples)];
}

function trafficOf(samples) {
  if (!samples) return null;
  if (!sum(samples)) return quiet(`The built-in ingress recorded none in the last ${WINDOW_MINUTES} minutes.`);
  return [`${count(sum(samples), 'request')} in the last ${WINDOW_MINUTES} minutes, error rate `, errorRate(samples)];
}

function certificateOf(host, secretWatch) {
  const [secret] = secretWatch.items.values();
  if (!secret) return unavailable(secretWatch, 'Secrets') ?? state('bad', 'The Secret does not exist');

  const certificate = parseCertificate(atob(secret.data?.['tls.crt'] ?? ''));
  if (!certificate) return state('bad', 'The Secret has no readable certificate');

  const issuer = certificate.isSelfSigned ? 'self-signed' : `issued by ${certificate.issuer}`;
  return [validityOf(certificate, host, Date.now()), quiet(`${issuer}, for ${certificate.names.join(', ') || 'no DNS name'}`)];
}

/** Renders whether a certificate can serve the host at the time `now`. */
export function validityOf({ notBefore, notAfter, names }, host, now) {
  const day = (time) => time.split('T')[0];
  const start = Date.parse(notBefore);
  const end = Date.parse(notAfter);

  if (now > end) return state('bad', `Expired on ${day(notAfter)}`, notAfter);
  if (now < start) return state('bad', `Not valid before ${day(notBefore)}`, notBefore);
  if (host && !covers(names, host)) return state('bad', 'Does not cover this host');
  if (end - now < (end - start) * OVERDUE_LIFETIME) return state('wait', `Renew before ${day(notAfter)}`, notAfter);
  return state('ok', `Expires on ${day(notAfter)}`, notAfter);
}
