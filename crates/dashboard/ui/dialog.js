// Dialogs, confirmations and notifications.

import { button, h, put } from './dom.js';

/** How long a success notification stays, in milliseconds. */
const NOTIFICATION_TIME = 5000;

/** Opens a modal dialog, which Escape closes. `inner(close, element)` returns its contents. Returns `close`. */
export function dialog(title, inner, { wide } = {}) {
  const element = h(`dialog${wide ? '.wide' : ''}`, { 'aria-label': title });
  const close = () => element.open && element.close();
  element.addEventListener('close', () => element.remove());
  element.addEventListener('click', (event) => event.target === element && close());
  element.append(h('h2', title), ...[inner(close, element)].flat());
  document.body.append(element);
  element.showModal();
  return close;
}

/** Asks for confirmation, then calls `run`. The dialog stays open while it runs, and shows the error if it fails. */
export function confirmAction(title, { text, fields = [], verb, danger, run, done }) {
  dialog(title, (close, element) => {
    const errorText = h('p.error', { role: 'alert', hidden: true });
    const form = h('form', { method: 'dialog' });
    const submit = button(verb, () => {}, {
      kind: danger ? 'danger' : 'primary',
      type: 'submit',
      autofocus: !danger && !fields.some((one) => one.autofocus || one.querySelector?.('[autofocus]')),
    });
    form.addEventListener('submit', async (event) => {
      event.preventDefault();
      submit.disabled = true;
      errorText.hidden = true;
      try {
        const result = await run((message) => put(errorText, message) && (errorText.hidden = false), element);
        close();
        notify(typeof result === 'string' ? result : done);
      } catch (error) {
        put(errorText, error.message);
        errorText.hidden = false;
        submit.disabled = false;
      }
    });
    form.append(...[text && h('p', text), ...fields, errorText, h('div.actions', button('Cancel', close), submit)].filter(Boolean));
    return form;
  });
}

let notes;

/** Shows a notification. It disappears by itself, except for an error, which stays until it is clicked. */
export function notify(text, isError) {
  if (!text) return;
  if (!notes) document.body.append((notes = h('div.notes', { role: 'status', 'aria-live': 'polite' })));
  const note = h(`button.note${isError ? '.bad' : ''}`, { type: 'button', onclick: () => note.remove() }, text);
  notes.append(note);
  if (!isError) setTimeout(() => note.remove(), NOTIFICATION_TIME);
}
