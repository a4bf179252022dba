// The sign-in page. Offers single sign-on, and accepts a token, a kubeconfig that contains one, or the browser's client certificate.

import { useToken } from './api.js';
import { button, h, put } from './dom.js';
import { signOnAction } from './oidc.js';
import { parse } from './yaml.js';

/** Maximum size of a kubeconfig file, in bytes. */
const MAX_FILE_SIZE = 1 << 20;

const COMMANDS = [
  ['mesh ui', 'Prints a link that signs you in as the user of your kubeconfig.'],
  ['kubectl create token NAME -n NAMESPACE', 'Creates a ServiceAccount token that is valid for an hour.'],
];

function read(text) {
  try {
    return parse(text);
  } catch {
    return null;
  }
}

/** Returns the token of a kubeconfig's current context. Throws an error that explains why there is none. */
export function tokenOf(text) {
  const config = read(text);
  if (config?.kind !== 'Config' && !config?.users) throw new Error('This is neither a token nor a kubeconfig.');
  const context = config.contexts?.find((one) => one.name === config['current-context'])?.context;
  const user = (config.users || []).find((one) => !context || one.name === context.user)?.user || {};
  if (user.token) return String(user.token);
  if (user['client-certificate-data'] || user['client-certificate']) {
    throw new Error('This kubeconfig uses a client certificate, which a web page cannot load. Run “mesh ui” with it instead.');
  }
  if (user.exec) throw new Error(`This kubeconfig gets its token from “${user.exec.command}”. Run “mesh ui” with it instead.`);
  throw new Error('This kubeconfig contains no token. Run “mesh ui” with it instead.');
}

/** Shows the sign-in page. `enter` resolves to whether the server recognizes the user. */
export function signIn(into, { why, enter }) {
  const problem = h('p.error', { role: 'alert', hidden: !why }, why);
  const field = h('textarea', {
    id: 'token',
    rows: 3,
    spellcheck: 'false',
    autocomplete: 'off',
    autofocus: true,
    placeholder: 'eyJhbGciOi…',
  });
  const showError = (text) => {
    put(problem, text);
    problem.hidden = !text;
  };
  const attempt = async (token) => {
    showError('');
    useToken(token);
    try {
      if (await enter()) return;
      showError(
        token ? 'The server did not recognize this token.' : 'The browser did not present a client certificate that the server trusts.',
      );
    } catch (error) {
      showError(error.code === 401 ? 'The server rejected this token. It may have expired or belong to another cluster.' : error.message);
    }
    useToken(null);
  };
  const submit = (event) => {
    event?.preventDefault();
    const text = field.value.trim();
    try {
      const token = /^[\w.~+/=-]*$/.test(text) ? text : tokenOf(text);
      token ? attempt(token) : showError('Paste a token first.');
    } catch (error) {
      showError(error.message);
    }
  };
  const take = async (file) => {
    if (!file) return;
    if (file.size > MAX_FILE_SIZE) return showError('This file is too large for a kubeconfig.');
    field.value = await file.text();
    submit();
  };
  const choose = h('input', { type: 'file', hidden: true, onchange: () => take(choose.files[0]) });
  field.addEventListener('keydown', (event) => event.key === 'Enter' && !event.shiftKey && submit(event));
  const form = h(
    'form',
    { onsubmit: submit },
    h('label', { for: 'token' }, 'Token, or a kubeconfig that contains one'),
    field,
    problem,
    h(
      'div.actions',
      button('Sign in', () => {}, { kind: 'primary', type: 'submit' }),
      button('Open a kubeconfig…', () => choose.click()),
      button('Use my certificate', () => attempt(null)),
    ),
    choose,
  );
  const help = h(
    'dl',
    COMMANDS.map(([command, description]) => [h('dt', h('code', command)), h('dd', description)]),
  );
  const signOn = h('div.actions', { hidden: true });
  signOnAction().then(
    (start) => {
      signOn.hidden = !start;
      if (start) put(signOn, button('Sign in with your identity provider', start, { kind: 'primary' }));
    },
    (error) => why || showError(`Single sign-on is unavailable: ${error.message}.`),
  );
  const page = h(
    'main.sign-in',
    h('h1', h('img', { src: 'icon.svg', alt: '', width: 28, height: 28 }), 'Mesh'),
    signOn,
    form,
    help,
    h('p.quiet', 'The token is kept only until you close this tab. Your permissions determine what you can see.'),
  );
  page.addEventListener('dragover', (event) => event.preventDefault());
  page.addEventListener('drop', (event) => {
    event.preventDefault();
    take(event.dataTransfer.files[0]);
  });
  put(into, page);
  field.focus();
}
