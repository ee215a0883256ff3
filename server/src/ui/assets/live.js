// Keeps an open page up to date: the master sends whole sections when they change.
import { timeline } from './timeline.js';
import './data.js';
import './submit.js';

const sections = window.trustedTypes?.createPolicy('sections', { createHTML: (html) => html }) ?? { createHTML: (html) => html };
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

// Whether the user is selecting text in a section, pressing a button, or filling in a form. Such a section is updated later.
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

function follow(address) {
  const canvas = document.getElementById('timeline');
  const tasks = canvas && timeline(canvas);
  const lost = document.createElement('p');
  lost.className = 'lost';
  lost.setAttribute('role', 'status');
  let source = null, again = 0, failures = 0, over = false;

  function open() {
    source = new EventSource(address);
    source.addEventListener('open', () => { failures = 0; lost.remove(); });
    source.addEventListener('sections', (event) => Object.entries(JSON.parse(event.data)).forEach(([id, html]) => show(id, html)));
    source.addEventListener('tasks', (event) => tasks?.add(JSON.parse(event.data)));
    source.addEventListener('end', () => { over = true; source.close(); });
    source.addEventListener('error', () => {
      failures += 1;
      lost.textContent = failures > 5 ? 'This page is out of date. Reload it, or open it at another master.' : 'Connection lost. Reconnecting. Every master has this page.';
      document.querySelector('header').after(lost);
      // Browsers reconnect after a lost connection, but not after an HTTP error, as masters without a leader send it.
      if (source.readyState === EventSource.CLOSED) again = setTimeout(open, Math.min(failures * 2000, 60000));
    });
  }

  // All open pages of one server share six connections (HTTP/1.1), so hidden pages close theirs.
  function look() {
    clearTimeout(again);
    source?.close();
    if (!document.hidden && !over) open();
  }
  document.addEventListener('visibilitychange', look);
  look();
}

document.addEventListener('input', (event) => event.target.form?.setAttribute('data-filled', ''));
document.addEventListener('submit', (event) => {
  const question = event.target.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});
for (const over of ['selectionchange', 'focusout', 'pointerup', 'pointercancel']) {
  document.addEventListener(over, () => setTimeout(() => [...waiting].forEach(([id, html]) => show(id, html))));
}
readable(document);
if (document.body.dataset.live) follow(document.body.dataset.live);
