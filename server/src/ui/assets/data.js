// Uploads files into a folder of the store.
import { put, whenSubmitted } from './upload.js';

for (const form of document.querySelectorAll('form[data-upload]')) {
  whenSubmitted(form, async (report) => {
    for (const file of form.elements.files.files) {
      await put(`/ui/data/file?name=${encodeURIComponent(form.dataset.upload + file.name)}`, file, report);
    }
    location.href = `/ui/data?below=${encodeURIComponent(form.dataset.upload)}`;
  });
}
