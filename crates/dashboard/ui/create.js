// Creates objects from YAML with server-side apply. A dry run first shows what would be created or changed.

import { ApiError, pathOf, query, request, yaml } from './api.js';
import { dialog, notify } from './dialog.js';
import { diff } from './diff.js';
import { button, h, put } from './dom.js';
import { editable, field, MANAGER } from './edit.js';
import { byObject, href } from './kinds.js';
import { concealed, isSensitive } from './secrets.js';
import { documents, parse } from './yaml.js';

const APPLY = 'application/apply-patch+yaml';

/** The initial manifest body for each kind. */
const TEMPLATES = {
  Deployment:
    'spec:\n  replicas: 1\n  selector:\n    matchLabels: { app: NAME }\n  template:\n    metadata:\n      labels: { app: NAME }\n    spec:\n      containers:\n      - name: NAME\n        image: \n',
  Pod: 'spec:\n  containers:\n  - name: NAME\n    image: \n',
  Service: 'spec:\n  selector: { app: NAME }\n  ports:\n  - port: 80\n    targetPort: 8080\n',
  ConfigMap: 'data:\n  key: value\n',
  Secret: 'stringData:\n  key: value\n',
};

function template(kind, namespace) {
  if (!kind) return '';
  const namespaceLine = kind.namespaced ? `\n  namespace: ${namespace || 'default'}` : '';
  const version = kind.group ? `${kind.group}/${kind.version}` : kind.version;
  return `apiVersion: ${version}\nkind: ${kind.kind}\nmetadata:\n  name: NAME${namespaceLine}\n${TEMPLATES[kind.kind] || 'spec: {}\n'}`;
}

/** Identifies the object in a YAML document. Throws an error that names what is missing. */
function read(text, namespace) {
  const object = parse(text);
  if (!object?.apiVersion || !object.kind) throw new Error('A document is missing apiVersion or kind.');
  const kind = byObject(object.apiVersion, object.kind);
  if (!kind) throw new Error(`This cluster has no kind ${object.kind} in ${object.apiVersion}.`);
  const { name, generateName, namespace: own } = object.metadata || {};
  if (!name && !generateName) throw new Error(`A ${object.kind} is missing metadata.name.`);
  return {
    text,
    kind,
    name: name && String(name),
    namespace: kind.namespaced ? own || namespace || 'default' : '',
    title: `${object.kind} ${name || `${generateName}…`}`,
  };
}

/** Creates or updates one object. Returns its YAML before and after; `before` is `null` for a new object. */
async function send({ text, kind, namespace, name }, { dryRun, force }) {
  const options = { fieldManager: MANAGER, fieldValidation: 'Strict', dryRun: dryRun && 'All' };
  // An object with `generateName` is always new.
  const [path, method, type] = name
    ? [pathOf(kind, namespace, name) + query({ ...options, force }), 'PATCH', APPLY]
    : [pathOf(kind, namespace) + query(options), 'POST', 'application/yaml'];
  const before =
    dryRun && name
      ? await yaml(pathOf(kind, namespace, name)).catch((error) => (error instanceof ApiError ? null : Promise.reject(error)))
      : null;
  const response = await request(path, { method, type, accept: 'application/yaml', body: text });
  return { before: before && editable(before, kind), after: editable(await response.text(), kind) };
}

/** Renders the result of a dry run. For an existing Secret, it has stored values that the user did not type. */
function changes(kind, before, after) {
  const lines = diff(before ?? '', after);
  if (!lines) return h('p.quiet', 'No changes.');

  return before !== null && isSensitive(kind, before) ? concealed('Show the changes and the Secret’s values', () => lines) : lines;
}

export function editNew(frame, kind) {
  dialog(
    kind ? `New ${kind.kind}` : 'Create from YAML',
    (close) => {
      const area = field('Manifest', template(kind, frame.namespace));
      area.placeholder = 'Paste one or more manifests, or drop a file here.';
      const outcome = h('div.outcome', { 'aria-live': 'polite' });
      const force = h('input', { type: 'checkbox' });
      const forced = h('label', { hidden: true }, force, ' Force conflicts: take over fields owned by other managers');
      const each = async (dryRun) => {
        const manifests = documents(area.value).map((text) => read(text, frame.namespace));
        if (!manifests.length) throw new Error('There is nothing to create.');
        const results = [];
        for (const one of manifests) {
          try {
            results.push([one, await send(one, { dryRun, force: force.checked })]);
          } catch (error) {
            if (error.code === 409) forced.hidden = false;
            const done = dryRun || !results.length ? '' : ` (${results.length} of ${manifests.length} were applied before it)`;
            throw new Error(`${one.title}: ${error.message}${done}`);
          }
        }
        return results;
      };
      const attempt = (work) => async () => {
        [review, apply].forEach((one) => (one.disabled = true));
        await work().catch((error) => put(outcome, h('p.error', { role: 'alert' }, error.message)));
        [review, apply].forEach((one) => (one.disabled = false));
      };
      const review = button(
        'Review',
        attempt(async () => {
          const results = await each(true);
          put(
            outcome,
            results.map(([{ title, kind }, { before, after }]) => [
              h('h3', title, h('span.count', before === null ? 'new' : '')),
              changes(kind, before, after),
            ]),
          );
        }),
      );
      const apply = button(
        'Apply',
        attempt(async () => {
          const results = await each(false);
          close();
          notify(`Applied ${results.map(([{ title }]) => title).join(', ')}.`);
          const [{ kind: createdKind, namespace, name }] = results[0];
          if (results.length === 1 && name) location.hash = href(createdKind, namespace, name);
        }),
        { kind: 'primary' },
      );
      area.addEventListener('dragover', (event) => event.preventDefault());
      area.addEventListener('drop', async (event) => {
        const [file] = event.dataTransfer.files;
        if (!file) return;
        event.preventDefault();
        area.value = await file.text();
      });
      return [h('div.halves', area, outcome), h('div.actions', forced, h('span.space'), button('Cancel', close), review, apply)];
    },
    { wide: true },
  );
}
