// Reloads the page if a script fails to load. Browsers drop their connections when the local network changes.
// This is not a module, because no module runs unless all of them have loaded. It is deferred and not async, so that it
// runs before their failure is reported.

const TRIES = 'mesh.tries';

addEventListener(
  'error',
  ({ target }) => {
    const tries = Number(sessionStorage.getItem(TRIES)) + 1;
    if (target.tagName !== 'SCRIPT' || tries > 5) return;
    sessionStorage.setItem(TRIES, tries);
    setTimeout(() => location.reload(), 500 * tries);
  },
  true,
);
