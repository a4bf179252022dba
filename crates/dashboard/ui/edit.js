// The YAML editor. A change is dry-run and shown as a diff before it is applied. Concurrent changes by others are merged in.

import { pathOf, query, request, yaml } from './api.js';
import { notify } from './dialog.js';
import { diff, merge } from './diff.js';
import { button, h, put } from './dom.js';

/** The field manager of the dashboard's writes. */
export const MANAGER = 'mesh-ui';

const YAML = 'application/yaml';

/** Creates a text area for YAML. Tab indents, and Escape leaves the field. */
export function field(label, value = '') {
  const area = h('textarea.code', {
    'aria-label': label,
    spellcheck: 'false',
    autocapitalize: 'off',
    autocomplete: 'off',
    wrap: 'off',
    value,
  });
  area.addEventListener('keydown', (event) => {
    if (event.key === 'Escape') area.blur();
    if (event.key !== 'Tab' || event.shiftKey) return;
    event.preventDefault();
    area.setRangeText('  ', area.selectionStart, area.selectionEnd, 'end');
    area.dispatchEvent(new Event('input'));
  });
  return area;
}

/** Removes a field and everything nested in it. `text` must be in block style, as the server writes it. */
function without(text, indent, name) {
  const lines = text.split('\n');
  const from = lines.findIndex((line) => line.startsWith(`${' '.repeat(indent)}${name}:`));
  if (from < 0) return text;
  let to = from + 1;
  while (to < lines.length && (lines[to].startsWith(' '.repeat(indent + 1)) || lines[to].startsWith(`${' '.repeat(indent)}- `))) to += 1;
  lines.splice(from, to - from);
  return lines.join('\n');
}

/** Strips what the user cannot edit: server-managed metadata, and the status if it is a subresource. */
export function editable(text, kind) {
  const plain = ['managedFields', 'resourceVersion', 'generation'].reduce((rest, name) => without(rest, 2, name), text);
  return kind.subs.includes('status') ? without(plain, 0, 'status') : plain;
}

const versionOf = (text) => /^ {2}resourceVersion: "?([^"\n]+)"?$/m.exec(text)?.[1];

/** Creates the editor for an object. If `why` is set, it is read-only. */
export function editor({ kind, namespace, name, signal, why }) {
  const path = pathOf(kind, namespace, name);
  const area = field(`${kind.kind} ${name} as YAML`);
  const outcome = h('div.outcome', { 'aria-live': 'polite' });
  let base = '';

  const load = async () => {
    put(outcome);
    try {
      base = editable(await yaml(path, { signal }), kind);
      area.value = base;
      changed();
    } catch (error) {
      if (!signal.aborted) put(outcome, h('p.error', error.message));
    }
  };

  /** Merges in concurrent changes, then sends the update. */
  const send = async (dryRun) => {
    const newest = await yaml(path, { signal });
    const theirs = editable(newest, kind);
    const merged = merge(base, area.value, theirs);
    if (merged === null) throw new Conflict(base, theirs);
    if (!/^metadata:[ \t]*$/m.test(merged)) throw new Error('Keep “metadata:” on its own line. The resourceVersion is inserted below it.');
    const body = merged.replace(/^metadata:[ \t]*$/m, `metadata:\n  resourceVersion: "${versionOf(newest)}"`);
    const options = { fieldManager: MANAGER, fieldValidation: 'Strict', dryRun: dryRun && 'All' };
    const response = await request(path + query(options), { method: 'PUT', type: YAML, accept: YAML, body, signal });
    if (merged !== area.value) notify('The object changed while you were editing. Those changes are now merged into your text.');
    base = theirs;
    area.value = merged;
    return { before: theirs, after: editable(await response.text(), kind) };
  };

  const attempt = async (work) => {
    [review, apply, reset].forEach((one) => (one.disabled = true));
    area.readOnly = true;
    try {
      await work();
    } catch (error) {
      if (!signal.aborted)
        put(
          outcome,
          explain(error, area, (text) => (base = text)),
        );
    }
    area.readOnly = false;
    changed();
  };
  const preview = () =>
    attempt(async () => {
      const { before, after } = await send(true);
      put(
        outcome,
        diff(before, after) || h('p.quiet', 'No changes.'),
        h('p.quiet', 'The server-side dry run succeeded. Nothing has been changed yet.'),
      );
      apply.hidden = false;
    });
  const save = () =>
    attempt(async () => {
      const { after } = await send(false);
      base = after;
      area.value = after;
      put(outcome);
      notify(`${kind.kind} ${name} changed.`);
    });
  const review = button('Review changes', preview, { kind: 'primary', why });
  const apply = button('Apply', save, { kind: 'primary', hidden: true });
  const reset = button('Undo', load);
  const changed = () => {
    const same = area.value === base;
    [review, apply, reset].forEach((one) => (one.disabled = same));
    if (same) apply.hidden = true;
  };
  area.addEventListener('input', () => {
    apply.hidden = true;
    changed();
  });
  area.readOnly = Boolean(why);
  load();
  return h(
    'div.editor',
    h(
      'div.tools',
      review,
      apply,
      reset,
      h('span.space'),
      button('Copy', () => navigator.clipboard.writeText(area.value).then(() => notify('Copied.'))),
    ),
    h('div.halves', area, outcome),
  );
}

/** Another user changed the same lines. */
class Conflict extends Error {
  constructor(base, theirs) {
    super('Another client changed the same lines while you were editing.');
    Object.assign(this, { base, theirs });
  }
}

function explain(error, area, rebase) {
  if (!(error instanceof Conflict)) return h('p.error', { role: 'alert' }, error.message);
  const theirs = () => {
    rebase(error.theirs);
    area.value = error.theirs;
    area.dispatchEvent(new Event('input'));
  };
  const mine = () => {
    rebase(error.theirs);
    area.dispatchEvent(new Event('input'));
    notify('Your version was kept. Review it again, because applying it reverts the changes shown here.');
  };
  return [
    h('p.error', { role: 'alert' }, `${error.message} Their changes:`),
    diff(error.base, error.theirs),
    h('div.actions', button('Use their version', theirs), button('Keep my version', mine)),
  ];
}
