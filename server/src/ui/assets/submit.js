// Uploads the files of a new job before its form is sent.
import { put, whenSubmitted } from './upload.js';

const name = (below, file) => `name=${encodeURIComponent(below + file.name)}`;

const submit = document.getElementById('submit');
if (submit) {
  const { files, inputs } = submit.elements;
  const chosen = (part) => submit.querySelector(`[data-part="${part}"]`).files;
  whenSubmitted(submit, async (told) => {
    const brought = [];
    for (const file of chosen('app')) brought.push(await put(`/ui/app-files?${name('', file)}`, file, told));
    if (brought.length > 0) files.value = JSON.stringify(brought);
    for (const file of chosen('input')) {
      const stored = await put(`/ui/data/file?overwrite=true&${name(submit.dataset.below, file)}`, file, told);
      inputs.value += `${inputs.value && !inputs.value.endsWith('\n') ? '\n' : ''}${stored.name}`;
    }
    told('');
    submit.submit();
  });
}
