// Uploads files and folders into a folder of the store. Asks once about those that exist, and reports on all of them.
import { put, whenSubmitted } from './upload.js';

// Browsers open six connections to a server.
const CONCURRENT_CHECKS = 6;
// Maximum names in one line of a question or a report.
const MAX_NAMES = 20;
const MANIFEST = /(^|\/)_SUCCESS$/;

const counted = (n) => `${n.toLocaleString('en')} ${n === 1 ? 'file' : 'files'}`;

function listed(uploads) {
  const names = uploads.slice(0, MAX_NAMES).map(({ path }) => path).join(', ');
  return uploads.length > MAX_NAMES ? `${names} and ${uploads.length - MAX_NAMES} more` : names;
}

// An output looks complete once it has its manifest, so manifests go last, and inner ones before outer ones.
function chosenIn(form) {
  const files = [...form.elements.files.files, ...form.elements.folder.files];
  const uploads = files.map((file) => ({ file, path: file.webkitRelativePath || file.name }));
  const manifests = uploads.filter(({ path }) => MANIFEST.test(path)).sort((a, b) => b.path.length - a.path.length);
  return [...uploads.filter(({ path }) => !MANIFEST.test(path)), ...manifests];
}

// False if the server cannot tell. The upload then fails, and says why.
async function exists(name) {
  try {
    const answer = await fetch(`/ui/data/exists?name=${encodeURIComponent(name)}`, { redirect: 'error' });
    return (await answer.json()) === true;
  } catch {
    return false;
  }
}

async function markExisting(folder, uploads, report) {
  for (let start = 0; start < uploads.length; start += CONCURRENT_CHECKS) {
    report(`Looking for existing files: ${start} of ${uploads.length}`);
    const batch = uploads.slice(start, start + CONCURRENT_CHECKS);
    await Promise.all(batch.map(async (upload) => { upload.exists = await exists(folder + upload.path); }));
  }
  report('');
}

// Returns 'replace', 'skip' or 'cancel'.
function ask(question, existing) {
  const verb = existing.length === 1 ? 'exists' : 'exist';
  question.querySelector('p').textContent = `${counted(existing.length)} ${verb} already: ${listed(existing)}`;
  question.hidden = false;
  question.querySelector('[value=skip]').focus();
  return new Promise((resolve) => {
    for (const button of question.querySelectorAll('button')) {
      button.onclick = () => {
        question.hidden = true;
        resolve(button.value);
      };
    }
  });
}

async function send(folder, upload, failed, report) {
  const { file, path } = upload;
  const output = path.replace(MANIFEST, '$1');
  if (output !== path && failed.some((other) => other.path.startsWith(output))) {
    failed.push({ path, reason: 'it would mark its folder as complete, although some files are missing' });
    return false;
  }

  try {
    await put(`/ui/data/file?name=${encodeURIComponent(folder + path)}&overwrite=${upload.exists}`, file, report);
    return true;
  } catch ({ status, message }) {
    failed.push({ path, reason: message.slice(`${file.name}: `.length), status });
    return false;
  }
}

async function sendAll(folder, uploads, replaces, report) {
  const outcome = { added: [], replaced: [], skipped: [], failed: [] };
  for (const [index, upload] of uploads.entries()) {
    const progress = (text) => report(`${index + 1} of ${uploads.length}, ${text}`);
    if (upload.exists && !replaces) {
      outcome.skipped.push(upload);
    } else if (await send(folder, upload, outcome.failed, progress)) {
      outcome[upload.exists ? 'replaced' : 'added'].push(upload);
    }
  }
  report('');
  return outcome;
}

// The lines of the report, each with its class.
function linesOf({ added, replaced, skipped, failed }) {
  const groups = [['Uploaded', added], ['Replaced', replaced], ['Skipped', skipped]].filter(([, uploads]) => uploads.length > 0);
  const lines = groups.map(([verb, uploads]) => ({ text: `${verb} ${counted(uploads.length)}: ${listed(uploads)}`, kind: '' }));
  for (const { path, reason } of failed.slice(0, MAX_NAMES)) lines.push({ text: `Not uploaded: ${path}: ${reason}`, kind: 'trouble' });
  if (failed.length > MAX_NAMES) lines.push({ text: `Not uploaded: ${counted(failed.length - MAX_NAMES)} more`, kind: 'trouble' });
  return lines;
}

function show(lines) {
  const paragraph = ({ text, kind }) => Object.assign(document.createElement('p'), { textContent: text, className: kind });
  document.getElementById('uploaded').replaceChildren(...lines.map(paragraph));
}

function attach(form) {
  const folder = form.dataset.upload;
  // The report waits here while the page loads the folder's new content.
  const reportKey = `uploaded:${folder}`;
  show(JSON.parse(sessionStorage.getItem(reportKey) ?? '[]'));
  sessionStorage.removeItem(reportKey);

  whenSubmitted(form, async (report) => {
    const uploads = chosenIn(form);
    if (uploads.length === 0) throw new Error('Choose files or a folder first.');
    show([]);

    await markExisting(folder, uploads, report);
    const existing = uploads.filter((upload) => upload.exists);
    const choice = existing.length > 0 ? await ask(document.getElementById('existing'), existing) : 'skip';
    if (choice === 'cancel') return;

    const outcome = await sendAll(folder, uploads, choice === 'replace', report);
    const hasChanged = outcome.added.length + outcome.replaced.length > 0;
    // Without a connection or a login, stay on this page, which still has the chosen files.
    const isCutOff = outcome.failed.some(({ status }) => status === 0 || status === 401);
    if (!hasChanged || isCutOff) {
      show(linesOf(outcome));
      return;
    }

    sessionStorage.setItem(reportKey, JSON.stringify(linesOf(outcome)));
    location.replace(`/ui/data?below=${encodeURIComponent(folder)}`);
  });
}

document.querySelectorAll('form[data-upload]').forEach(attach);
