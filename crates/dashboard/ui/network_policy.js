// The summary of a NetworkPolicy: the pods that it selects, and its rules in words.
// Spec: https://kubernetes.io/docs/concepts/services-networking/network-policies/
// @ts-check

import { h } from './dom.js';
import { podList, selectorText } from './parts.js';
import { facts, table } from './sections.js';

const DIRECTIONS = [
  { type: 'Ingress', title: 'Incoming traffic', rulesField: 'ingress', peersField: 'from' },
  { type: 'Egress', title: 'Outgoing traffic', rulesField: 'egress', peersField: 'to' },
];

export function networkPolicySummary(policy, signal) {
  const { namespace } = policy.metadata;
  const { podSelector } = policy.spec;

  return [
    facts({ 'Applies to': peerText({ podSelector }, namespace) }),
    DIRECTIONS.map((direction) => [h('h2', direction.title), rulesOf(policy, direction)]),
    podList({ object: policy, namespace, signal }, { labelSelector: selectorText(podSelector) }),
  ];
}

function rulesOf({ metadata, spec }, { type, rulesField, peersField }) {
  // Rules have no effect unless their direction is listed.
  if (!spec.policyTypes.includes(type)) return h('p.quiet', 'Not restricted by this policy.');

  const rules = spec[rulesField] ?? [];
  if (!rules.length) return h('p', 'Denied, unless another policy allows it.');

  const cellsOf = (rule) => [
    rule[peersField]?.length ? rule[peersField].map((peer) => h('div.wraps', peerText(peer, metadata.namespace))) : 'Anywhere',
    rule.ports?.length ? h('div.wraps', rule.ports.map(portText).join(', ')) : 'All ports',
  ];
  return [table([`Allowed ${peersField}`, 'Ports'], rules, cellsOf), h('p.quiet', 'Other traffic needs another policy to allow it.')];
}

function peerText(peer, namespace) {
  const { ipBlock, podSelector, namespaceSelector } = peer;
  if (ipBlock) return [ipBlock.cidr, ipBlock.except?.length > 0 && ` except ${ipBlock.except.join(', ')}`];

  const podLabels = selectorText(podSelector);
  const pods = podLabels ? ['Pods with ', h('code', podLabels)] : 'All pods';
  if (!namespaceSelector) return [pods, ` in namespace ${namespace}`];

  const namespaceLabels = selectorText(namespaceSelector);
  return [pods, namespaceLabels ? [' in namespaces with ', h('code', namespaceLabels)] : ' in all namespaces'];
}

function portText({ protocol, port, endPort }) {
  if (!port) return `All ${protocol} ports`;
  return endPort ? `${protocol} ${port}–${endPort}` : `${protocol} ${port}`;
}
