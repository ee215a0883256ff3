//! The form for new jobs.

use gristmill_proto::v1 as api;
use maud::{Markup, html};

use super::{Sections, Visitor};

/// The fields of the form.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Form {
    pub(crate) key: String,
    /// Name of an app that the workers have, or NAME@VERSION of a pushed app.
    pub(crate) app: String,
    pub(crate) flags: String,
    /// Names or globs, one per line.
    pub(crate) inputs: String,
    pub(crate) output: String,
    pub(crate) reducers: String,
    pub(crate) compress: String,
    pub(crate) overwrite: Option<String>,
    /// The app's files that were already uploaded to the cluster, as the JSON that `PUT /ui/app-files` returns.
    pub(crate) files: String,
}

/// Apps that run the user's own files, with a description.
const CODE_APPS: [(&str, &str); 3] =
    [("python", "Python functions"), ("streaming", "scripts, as Hadoop Streaming"), ("wasm", "WebAssembly")];

/// Renders the form. `error` comes from the previous submission of the form, if any.
pub(crate) fn sections(
    form: &Form,
    apps: &[api::AppInfo],
    pushed: &[api::PushedApp],
    visitor: &Visitor,
    error: Option<&str>,
) -> Sections {
    // Each job gets its own upload folder, so that an upload never changes another job's inputs.
    let short_key = form.key.get(..8).unwrap_or("new");
    let uploads = format!("{}uploads/{short_key}/", visitor.prefix);
    let fields = html! {
        h1 { "Submit a job" }
        @if let Some(error) = error {
            p.trouble role="alert" { (error) }
        }
        form #submit.fields method="post" action="/ui/submit" data-below=(uploads) {
            input type="hidden" name="key" value=(form.key);
            input type="hidden" name="files" value=(form.files);
            (app_select(form, apps, pushed))
            label {
                "Files of the app"
                input type="file" data-part="app" multiple;
                small {
                    "Only for your own code: scripts, a Python file, or a .wasm component. The first one is the app."
                }
            }
            label {
                "Flags"
                input type="text" name="flags" value=(form.flags) placeholder="--k 10" spellcheck="false";
            }
            label {
                "Inputs"
                textarea name="inputs" rows="3" placeholder="books/" spellcheck="false" { (form.inputs) }
                small { "Files, folders/ or globs in the store, one per line." }
            }
            label {
                "Upload inputs"
                input type="file" data-part="input" multiple;
            }
            label {
                "Output"
                input type="text" name="output" value=(form.output) required spellcheck="false";
            }
            details {
                summary { "More options" }
                label {
                    "Parts of the output"
                    input type="number" name="reducers" min="1" max="10000" value=(form.reducers);
                }
                label {
                    "Compress"
                    select name="compress" {
                        @for codec in ["", "gzip", "zstd"] {
                            option value=(codec) selected[codec == form.compress] {
                                @if codec.is_empty() {
                                    "none"
                                } @else {
                                    (codec)
                                }
                            }
                        }
                    }
                }
                label.check {
                    input type="checkbox" name="overwrite" checked[form.overwrite.is_some()];
                    " Replace an existing output"
                }
            }
            button.primary { "Submit" }
            output aria-live="polite" {}
        }
    };
    vec![("form", fields)]
}

fn app_select(form: &Form, apps: &[api::AppInfo], pushed: &[api::PushedApp]) -> Markup {
    let code_kind = |name: &str| CODE_APPS.iter().find(|(code, _)| *code == name);
    html! {
        label {
            "App"
            select name="app" {
                optgroup label="Built in" {
                    @for app in apps.iter().filter(|app| code_kind(&app.name).is_none()) {
                        option value=(app.name) selected[app.name == form.app] { (app.name) }
                    }
                }
                optgroup label="Yours" {
                    @for (name, description) in apps.iter().filter_map(|app| code_kind(&app.name)) {
                        option value=(name) selected[*name == form.app] { (name) ": " (description) }
                    }
                }
                @if !pushed.is_empty() {
                    optgroup label="Pushed" {
                        @for app in pushed {
                            @let label_text = format!("{}@{}", app.name, app.version);
                            option value=(label_text) selected[label_text == form.app] { (label_text) }
                        }
                    }
                }
            }
        }
    }
}
