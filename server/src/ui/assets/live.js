// Keeps an open page up to date: the master sends whole sections when they change. What is not up to date is marked.
import { timeline } from './timeline.js';
import './data.js';
import './submit.js';

const sections = window.trustedTypes?.createPolicy('sections', { createHTML: (html) => html }) ?? { createHTML: (html) => html };
// By the id of a section: its latest HTML, and the HTML that waits because the section is in use.
const received = new Map();
const waiting = new Map();

const DATE = { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', second: '2-digit' };
const [thisYear, otherYear] = [DATE, { ...DATE, year: 'numeric' }].map((fields) => new Intl.DateTimeFormat(undefined, fields));

// Shows times in the reader's time zone. UTC moves to the tooltip.
function readable(root) {
  for (const time of root.querySelectorAll('time')) {
    const date = new Date(time.dateTime);
    time.title = time.textContent;
    time.textContent = (date.getFullYear() === new Date().getFullYear() ? thisYear : otherYear).format(date);
  }
}

// Whether the user is selecting text in a section, pressing a button, or filling in a form. Such a section is marked as held,
// and updated later.
function inUse(section) {
  if (section.querySelector(':active, form[data-filled]')) return true;
  const selection = getSelection();
  const selects = selection && !selection.isCollapsed && section.contains(selection.anchorNode);
  return selects || (section.contains(document.activeElement) && document.activeElement.matches('input, select, textarea'));
}

function show(id, html) {
  const section = document.getElementById(id);
  // The section with the canvas is drawn by this page itself.
  if (!section || section.querySelector('canvas')) return;
  if (inUse(section)) {
    waiting.set(id, html);
    return;
  }
  waiting.delete(id);
  section.classList.remove('held');
  const places = 'a, button, pre, .scrolls';
  const before = [...section.querySelectorAll(places)];
  const focused = before.indexOf(document.activeElement);
  const scrolled = before.map((place) => [place.scrollLeft, place.scrollTop]);
  section.innerHTML = sections.createHTML(html);
  readable(section);
  section.querySelectorAll(places).forEach((place, n) => {
    if (scrolled[n]?.some((by) => by > 0)) place.scrollTo(...scrolled[n]);
    if (n === focused) place.focus({ preventScroll: true });
  });
}

function receive(id, html) {
  const before = received.get(id);
  received.set(id, html);
  // A new stream begins with all sections, whether they have changed or not.
  if (before !== undefined && before !== html) document.getElementById(id)?.classList.add('held');
  show(id, html);
}

// The master sends an event at least every 3 seconds. A longer silence is shown, and at last the connection is replaced.
const SILENCE_MS = 10_000;
const DEAD_MS = 30_000;
// The pause before a new connection grows by this much with each failure, up to the maximum.
const RETRY_MS = 1000;
const MAX_RETRY_MS = 5000;

const banner = document.createElement('p');
banner.className = 'lost';
banner.setAttribute('role', 'alert');
let currentAt = new Date();

function markCurrent() {
  currentAt = new Date();
  banner.remove();
  document.body.classList.remove('outdated');
}

// Says why the page is not updated, and how old it is.
function markOutdated(reason) {
  const text = `Out of date since ${thisYear.format(currentAt)}: ${reason}`;
  // Screen readers would repeat an unchanged text.
  if (banner.textContent !== text) banner.textContent = text;
  if (!banner.isConnected) document.querySelector('header').after(banner);
  document.body.classList.add('outdated');
}

// Replaces the page by the one at `address`. If that would discard what the user has filled in, only links to it.
function leave(address, reason, label) {
  if (!document.querySelector('form[data-filled]:not([method="get"])')) {
    location.replace(address);
    return;
  }
  markOutdated(`${reason}. `);
  banner.append(Object.assign(document.createElement('a'), { href: address, target: '_blank', textContent: label }));
}

// Applies the events of a stream. `Event` in web/live.rs describes them.
function follow(address) {
  const canvas = document.getElementById('timeline');
  const tasks = canvas && timeline(canvas);
  const here = location.pathname + location.search;
  let source = null;
  let timers = [];
  let failures = 0;
  let hasEnded = false;

  const handlers = {
    visitor(fingerprint) {
      if (fingerprint === document.body.dataset.visitor) return;
      close();
      leave(here, 'your rights or the server have changed', 'Open this page again');
    },
    sections: (changed) => Object.entries(changed).forEach(([id, html]) => receive(id, html)),
    tasks: (attempts) => tasks?.add(attempts),
    current() {
      failures = 0;
      markCurrent();
    },
    trouble: markOutdated,
    alive() {},
    reconnect: openLater,
    login() {
      close();
      leave(`/ui/login?next=${encodeURIComponent(here.slice('/ui/'.length))}`, 'your login has ended', 'Log in in a new tab');
    },
    end() {
      hasEnded = true;
      close();
    },
  };

  function close() {
    source?.close();
    timers.forEach(clearTimeout);
  }

  function awaitEvent() {
    timers.forEach(clearTimeout);
    timers = [setTimeout(markOutdated, SILENCE_MS, 'the server does not answer'), setTimeout(open, DEAD_MS)];
  }

  function openLater() {
    close();
    failures += 1;
    timers = [setTimeout(open, Math.min(failures * RETRY_MS, MAX_RETRY_MS))];
  }

  function open() {
    close();
    // All open pages of one server share six connections (HTTP/1.1), so hidden pages have none.
    if (document.hidden || hasEnded) return;

    source = new EventSource(address);
    for (const [name, handle] of Object.entries(handlers)) {
      source.addEventListener(name, (event) => {
        awaitEvent();
        handle(JSON.parse(event.data));
      });
    }
    source.addEventListener('error', () => {
      markOutdated('no connection to the server; every master of a cluster has this page');
      openLater();
    });
    awaitEvent();
  }

  document.addEventListener('visibilitychange', open);
  // The user may have logged in again in another window.
  window.addEventListener('focus', () => {
    if (source?.readyState === EventSource.CLOSED) open();
  });
  open();
}

document.addEventListener('input', (event) => event.target.form?.setAttribute('data-filled', ''));

// A second click must not send a form again while the first request is under way: it could reach another master.
const REPEAT_MS = 10_000;
let lastSent = null;
window.addEventListener('pageshow', () => { lastSent = null; });
document.addEventListener('submit', (event) => {
  if (event.defaultPrevented) return;
  const form = event.target;
  const request = [form.getAttribute('action'), new URLSearchParams(new FormData(form))].join('?');
  const isRepeat = lastSent?.request === request && performance.now() - lastSent.at < REPEAT_MS;
  const question = form.dataset.confirm;
  if (isRepeat || (question && !confirm(question))) event.preventDefault();
  else lastSent = { request, at: performance.now() };
});

for (const over of ['selectionchange', 'focusout', 'pointerup', 'pointercancel']) {
  document.addEventListener(over, () => setTimeout(() => [...waiting].forEach(([id, html]) => show(id, html))));
}
readable(document);
if (document.body.dataset.live) follow(document.body.dataset.live);
