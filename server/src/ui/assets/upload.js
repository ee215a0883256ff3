// What the forms that upload files share: Data (data.js) and the form for new jobs (submit.js).

export const LOGIN_ENDED = 'your login has ended; log in again in another tab, then try again here';

// `status` is the answer's HTTP status, or 0 if there was no answer.
function uploadError(file, status, reason) {
  return Object.assign(new Error(`${file.name}: ${reason}`), { status });
}

function reasonOf(request) {
  if (request.status === 401) return LOGIN_ENDED;
  const { message = `status ${request.status}`, next_step } = request.response?.error ?? {};
  return [message, next_step].filter(Boolean).join('; ');
}

// Browsers refuse to read a file that has changed since it was chosen.
export function isReadable(file) {
  return file.slice(0, 1).arrayBuffer().then(() => true, () => false);
}

async function reasonOfNoAnswer(file) {
  if (await isReadable(file)) return 'the connection was lost; try again';
  return 'the file has changed or is gone since you chose it; choose it again';
}

// Uploads a file, and returns the server's answer. Calls `report` with the progress as text.
export function put(address, file, report) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open('PUT', address);
    request.responseType = 'json';
    request.upload.onprogress = (event) => report(`${file.name}: ${Math.floor((100 * event.loaded) / (event.total || 1))} %`);
    request.onload = () => {
      if (request.status === 200) resolve(request.response);
      else reject(uploadError(file, request.status, reasonOf(request)));
    };
    request.onerror = async () => reject(uploadError(file, 0, await reasonOfNoAnswer(file)));
    request.send(file);
  });
}

// Runs `work` in place of the form's submission, with the button disabled. The form's `output` shows what `work`
// reports or throws.
export function whenSubmitted(form, work) {
  const output = form.querySelector('output');
  const report = (text) => { output.textContent = text; };
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    const button = event.submitter ?? form.querySelector('button');
    button.disabled = true;
    try {
      await work(report);
    } catch (error) {
      report(error.message);
    }
    button.disabled = false;
  });
}
