// API discovery, and the signed-in user's permissions.

import { json } from './api.js';

const DISCOVERY = 'application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList';

/** How long permissions are cached, in milliseconds. */
const CACHE_TIME = 60000;

/** An invalid namespace name. Only cluster-wide bindings apply in it. */
const EVERYWHERE = '-';

let all = [];

/** Fetches the served kinds, each in its group's preferred version. */
export async function discover() {
  const [core, groups] = await Promise.all(['/api', '/apis'].map((path) => json(path, { accept: DISCOVERY })));
  const found = new Map();
  for (const group of [...core.items, ...groups.items]) {
    const name = group.metadata?.name || '';
    for (const { version, resources = [] } of group.versions || []) {
      for (const entry of resources) {
        const key = `${name}/${entry.resource}`;
        const kind = kindOf(name, version, entry);
        if (found.has(key)) found.get(key).versions.push(version);
        else if (entry.responseKind) found.set(key, kind);
      }
    }
  }
  all = [...found.values()].sort((a, b) => a.kind.localeCompare(b.kind) || a.group.localeCompare(b.group));
  return all;
}

function kindOf(group, version, entry) {
  return {
    group,
    version,
    versions: [version],
    resource: entry.resource,
    kind: entry.responseKind?.kind || entry.resource,
    namespaced: entry.scope === 'Namespaced',
    verbs: entry.verbs || [],
    short: entry.shortNames || [],
    subs: (entry.subresources || []).map((sub) => sub.subresource),
  };
}

export const kinds = () => all;
export const listed = () => all.filter((kind) => kind.verbs.includes('list'));

/** Finds a kind by group and resource: `findKind('apps', 'deployments')`. */
export const findKind = (group, resource) => all.find((k) => k.group === (group === 'core' ? '' : group) && k.resource === resource);

/** Finds a kind by an object's `apiVersion` and `kind`, and returns it in that version. */
export function byObject(apiVersion, name) {
  const [group, version] = apiVersion.includes('/') ? apiVersion.split('/') : ['', apiVersion];
  const found = all.find((k) => k.group === group && k.kind === name && k.versions.includes(version));
  return found && { ...found, version };
}

/** Built-in groups have no dot or end in `.k8s.io`. */
export const isCustom = (kind) => kind.group.includes('.') && !kind.group.endsWith('.k8s.io');

/** Returns the plural display name, such as `Pods` or `NetworkPolicies`. */
export function plural({ kind, resource }) {
  const lower = kind.toLowerCase();
  if (resource === lower) return kind;
  if (lower.endsWith('y') && resource.endsWith('ies')) return `${kind.slice(0, -1)}ies`;
  return resource.startsWith(lower) ? kind + resource.slice(lower.length) : kind;
}

/** Returns the dashboard URL of a kind's list, an object, or one of its tabs. */
export function href(kind, namespace, name, tab) {
  const parts = ['#', 'k', kind.group || 'core', kind.resource];
  if (name) parts.push(kind.namespaced ? namespace : '-', name);
  if (tab) parts.push(tab);
  return parts.map((part, at) => (at ? encodeURIComponent(part) : part)).join('/');
}

const cache = new Map();

/** Clears the cached permissions, for example when the user changes. */
export const clearPermissions = () => cache.clear();

function rulesOf(namespace) {
  const cached = cache.get(namespace);
  if (cached && Date.now() - cached.at < CACHE_TIME) return cached.rules;
  const body = { apiVersion: 'authorization.k8s.io/v1', kind: 'SelfSubjectRulesReview', spec: { namespace } };
  const rules = json('/apis/authorization.k8s.io/v1/selfsubjectrulesreviews', { method: 'POST', body }).then(
    (review) => review.status,
    () => ({ incomplete: true }),
  );
  cache.set(namespace, { at: Date.now(), rules });
  return rules;
}

const has = (list, ...values) => (list || []).some((one) => one === '*' || values.includes(one));

/** Returns a permission check for a namespace, or for the whole cluster: `(verb, kind, { name, sub }) => boolean`. */
export async function permissions(namespace) {
  const [everywhere, local] = await Promise.all([EVERYWHERE, namespace || EVERYWHERE].map(rulesOf));
  const allowed = (verb, kind, { name, sub } = {}) => {
    // Permissions in a namespace do not apply to cluster-scoped kinds.
    const { incomplete, resourceRules = [] } = kind.namespaced === false ? everywhere : local;
    const resource = sub ? `${kind.resource}/${sub}` : kind.resource;
    // A user who may read pods or nodes may also read their metrics.
    const groups = kind.group === 'metrics.k8s.io' ? [kind.group, ''] : [kind.group];
    const matches = (rule) =>
      has(rule.verbs, verb) &&
      has(rule.apiGroups, ...groups) &&
      has(rule.resources, resource, `*/${sub}`) &&
      (!rule.resourceNames?.length || rule.resourceNames.includes(name));
    // Some authorizers cannot list their rules. In that case, allow the attempt and let the server decide.
    return incomplete || resourceRules.some(matches);
  };
  allowed.path = (path) =>
    everywhere.incomplete || (everywhere.nonResourceRules || []).some((rule) => has(rule.verbs, 'get') && has(rule.nonResourceURLs, path));
  return allowed;
}
