// The form for new jobs: keeps the lists of its files, uploads them, and sends the form without leaving the page.
//
// The lists are the only record of the chosen files. No field of the form is written to, so a repeated submission sends
// the same job. Uploaded files are also saved in the page's history entry, which outlasts a reload and Back.
import { LOGIN_ENDED, isReadable, put, whenSubmitted } from './upload.js';

// How much of a file's content its fingerprint covers.
const FINGERPRINT_BYTES = 1 << 20;

// Tells a file that is chosen again from another of the same name. Browsers do not reveal the folder of a file.
async function fingerprintOf(file) {
  const bytes = new Uint8Array(await file.slice(0, FINGERPRINT_BYTES).arrayBuffer());
  // FNV-1a. `crypto.subtle` exists only with TLS.
  let hash = 0x811c9dc5;
  for (const byte of bytes) hash = Math.imul(hash ^ byte, 0x01000193);
  return `${file.size} ${file.lastModified} ${hash}`;
}

function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

// The files behind one file field. An entry has `name`, `size` and `fingerprint`, and either the `file` that is still to
// be uploaded, or the server's answer to its upload as `stored`.
class ChosenFiles {
  constructor(form, part, upload) {
    this.part = part;
    this.upload = upload;
    this.field = form.querySelector(`[data-part="${part}"]`);
    this.list = form.querySelector(`[data-list="${part}"]`);
    this.entries = history.state?.[part] ?? [];
    // Settles when all files that were chosen are listed.
    this.listed = Promise.resolve();

    this.field.addEventListener('change', () => this.takeFromField());
    this.show();
  }

  // Empties the field, so that the next choice adds to the list and the browser has nothing to restore.
  takeFromField() {
    const files = [...this.field.files];
    this.field.value = '';
    this.listed = this.listed.then(() => this.add(files));
    return this.listed;
  }

  async add(files) {
    const earlier = [...this.entries];
    for (const file of files) {
      // The upload reports a file that cannot be read.
      const fingerprint = await fingerprintOf(file).catch(() => null);
      const namesakes = earlier.filter((entry) => entry.name === file.name);
      const same = namesakes.find((entry) => entry.fingerprint === fingerprint);
      if (same) {
        same.note = 'chosen again, and listed once';
        continue;
      }

      const entry = { name: file.name, size: file.size, fingerprint, file };
      // A file that has changed on disk since it was chosen can no longer be uploaded.
      for (const namesake of namesakes) {
        if (!namesake.stored && !(await isReadable(namesake.file))) this.remove([namesake]);
      }

      const uploaded = namesakes.filter((namesake) => namesake.stored);
      if (this.part === 'app' && uploaded.length === 1 && this.entries.includes(uploaded[0])) {
        // An app cannot have two files of one name, so this is the corrected one.
        entry.note = 'replaces the earlier file';
        this.entries[this.entries.indexOf(uploaded[0])] = entry;
        continue;
      }

      // After a submission, an input may be a correction as well as a file of another folder.
      if (this.part === 'input') entry.rivals = uploaded;
      this.entries.push(entry);
    }
    this.show();
  }

  remove(entries) {
    this.entries = this.entries.filter((entry) => !entries.includes(entry));
  }

  // Whether the user has yet to say if this entry replaces the uploaded ones of its name.
  isUndecided(entry) {
    return entry.rivals?.some((rival) => this.entries.includes(rival)) ?? false;
  }

  show() {
    this.list.replaceChildren(...this.entries.map((entry) => this.row(entry)));
    const uploaded = this.entries.filter((entry) => entry.stored);
    const saved = uploaded.map(({ name, size, fingerprint, stored }) => ({ name, size, fingerprint, stored }));
    history.replaceState({ ...history.state, [this.part]: saved }, '');
  }

  row(entry) {
    const action = (value, change) => {
      const onclick = () => {
        change();
        this.show();
        this.field.focus();
      };
      return element('input', { type: 'button', value, ariaLabel: `${value}: ${entry.name}`, onclick });
    };

    const size = `${entry.size.toLocaleString('en')} ${entry.size === 1 ? 'byte' : 'bytes'}`;
    const facts = [size, entry.stored && 'uploaded', entry.note].filter(Boolean).join(', ');
    const row = element('li', {}, element('span', {}, entry.name), element('small', {}, facts));
    if (this.isUndecided(entry)) {
      row.append(action('Replace the earlier file', () => this.remove(entry.rivals)));
      row.append(action('Keep both', () => delete entry.rivals));
    }
    row.append(action('Remove', () => this.remove([entry])));
    return row;
  }

  // Throws if it is unclear which files are meant.
  async check() {
    await this.takeFromField();
    const undecided = this.entries.find((entry) => this.isUndecided(entry));
    if (undecided) {
      throw new Error(`an earlier input is named ${undecided.name} too; click “Replace the earlier file” or “Keep both”`);
    }
  }

  // Uploads the files that are not uploaded yet. Returns the server's answers for all files.
  async store(report) {
    for (const entry of this.entries.filter((entry) => !entry.stored)) {
      entry.stored = await this.upload(entry, report);
      this.show();
    }
    return this.entries.map((entry) => entry.stored);
  }
}

function uploadAppFile(entry, report) {
  return put(`/ui/app-files?name=${encodeURIComponent(entry.name)}`, entry.file, report);
}

// Returns a function that uploads inputs below `folder`, which is new with each load of the page. No name is used for
// two files, because a job may be reading the first: the second data.txt goes to FOLDER-2/, the third to FOLDER-3/.
function inputUploader(folder) {
  const counts = new Map();
  return async (entry, report) => {
    if (!entry.target) {
      const count = (counts.get(entry.name) ?? 0) + 1;
      counts.set(entry.name, count);
      entry.target = count === 1 ? `${folder}/${entry.name}` : `${folder}-${count}/${entry.name}`;
    }

    // The file may have arrived in an earlier try, whose answer was lost.
    await put(`/ui/data/file?overwrite=true&name=${encodeURIComponent(entry.target)}`, entry.file, report);
    return entry.target;
  };
}

// Sends the fields, and returns the address of the job's page. Throws the message of a refusal.
function post(address, fields) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open('POST', address);
    request.responseType = 'document';
    request.onload = () => {
      const path = new URL(request.responseURL).pathname;
      const refusal = request.response?.querySelector('[role="alert"]')?.textContent;
      if (path.startsWith('/ui/jobs/')) resolve(path);
      else if (path === '/ui/login' || request.status === 401) reject(new Error(LOGIN_ENDED));
      else reject(new Error(refusal || `the server answered with status ${request.status}; submit again`));
    };
    request.onerror = () => reject(new Error('the connection was lost; submit again, which does not start the job twice'));
    request.send(fields);
  });
}

function randomKey() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

function setUp(form) {
  const appFiles = new ChosenFiles(form, 'app', uploadAppFile);
  const inputs = new ChosenFiles(form, 'input', inputUploader(form.dataset.below));
  const alert = form.querySelector('[role="alert"]');
  const controls = form.querySelector('fieldset');
  let key = form.elements.key.value;

  async function submit(report) {
    const fields = new URLSearchParams(new FormData(form));
    // What the user changed during a long upload would not be sent.
    controls.disabled = true;
    await appFiles.check();
    await inputs.check();

    fields.set('key', key);
    fields.set('files', JSON.stringify(await appFiles.store(report)));
    fields.set('uploads', JSON.stringify(await inputs.store(report)));
    report('Submitting');
    const job = await post(form.action, fields);

    // Back may return to this very page. A submission from there is another job.
    addEventListener('pageshow', () => { key = randomKey(); }, { once: true });
    location.assign(job);
  }

  whenSubmitted(form, async (report) => {
    alert.textContent = '';
    try {
      await submit(report);
    } catch (error) {
      alert.textContent = error.message;
      alert.scrollIntoView({ block: 'nearest' });
    }
    controls.disabled = false;
    report('');
  });
}

const form = document.getElementById('submit');
if (form) setUp(form);
