//! The form for new jobs. `assets/submit.js` fills in its lists of files.

use std::fmt;

use gristmill_cluster::control::limits;
use gristmill_engine::task::plan::MAX_TASKS;
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{Sections, Visitor};

/// The fields of the form, as the user has filled them in.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Form {
    /// Random for each load of the page.
    pub(crate) key: String,
    /// Name of an app that the workers have, or NAME@VERSION of a pushed app.
    pub(crate) app: String,
    pub(crate) mapper: String,
    pub(crate) reducer: String,
    pub(crate) flags: String,
    /// Names or globs, one per line.
    pub(crate) inputs: String,
    pub(crate) output: String,
    pub(crate) overwrite: Option<String>,
    pub(crate) maps: String,
    pub(crate) reducers: String,
    pub(crate) format: String,
    pub(crate) encoding: String,
    pub(crate) bad_records: String,
    pub(crate) compress: String,
    pub(crate) allow_empty: Option<String>,
    /// From the script: the app's files, as a JSON list of the answers of `PUT /ui/app-files`.
    pub(crate) files: String,
    /// From the script: the uploaded inputs, as a JSON list of their names in the store.
    pub(crate) uploads: String,
}

/// A control of the form. It is displayed as messages name it: by its label, in quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    App,
    Files,
    Mapper,
    Reducer,
    Flags,
    Inputs,
    Uploads,
    Output,
    Overwrite,
    Maps,
    Parts,
    Format,
    Encoding,
    BadRecords,
    Compress,
    AllowEmpty,
}

impl Field {
    /// The name under which the browser sends it, which is that of its member of [`Form`].
    fn name(self) -> &'static str {
        match self {
            Self::App => "app",
            Self::Files => "files",
            Self::Mapper => "mapper",
            Self::Reducer => "reducer",
            Self::Flags => "flags",
            Self::Inputs => "inputs",
            Self::Uploads => "uploads",
            Self::Output => "output",
            Self::Overwrite => "overwrite",
            Self::Maps => "maps",
            Self::Parts => "reducers",
            Self::Format => "format",
            Self::Encoding => "encoding",
            Self::BadRecords => "bad_records",
            Self::Compress => "compress",
            Self::AllowEmpty => "allow_empty",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::App => "App",
            Self::Files => "Files of the app",
            Self::Mapper => "Mapper",
            Self::Reducer => "Reducer",
            Self::Flags => "Flags",
            Self::Inputs => "Inputs",
            Self::Uploads => "Upload inputs",
            Self::Output => "Output",
            Self::Overwrite => "Replace an existing output",
            Self::Maps => "Map tasks",
            Self::Parts => "Parts of the output",
            Self::Format => "Input format",
            Self::Encoding => "Encoding",
            Self::BadRecords => "Bad records to skip",
            Self::Compress => "Compress",
            Self::AllowEmpty => "Allow an empty result",
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\u{201c}{}\u{201d}", self.label())
    }
}

/// Apps that run the user's own files, with a description.
const CODE_APPS: [(&str, &str); 3] =
    [("python", "Python functions"), ("streaming", "scripts, as Hadoop Streaming"), ("wasm", "WebAssembly")];
/// The form does not offer scripts for mrjob, because their steps are found by running them.
const MRJOB: &str = "mrjob";

/// Renders the form. `error` comes from the previous submission of the form, if any.
pub(crate) fn sections(
    form: &Form,
    apps: &[api::AppInfo],
    pushed: &[api::PushedApp],
    visitor: &Visitor,
    error: Option<&str>,
) -> Sections {
    // Each load of the page gets its own upload folder, so that an upload never changes another job's inputs.
    let short_key = form.key.get(..8).unwrap_or("new");
    let uploads = format!("{}uploads/{short_key}", visitor.prefix);
    let fields = html! {
        h1 { "Submit a job" }
        form #submit.fields method="post" action="/ui/submit" data-below=(uploads) {
            input type="hidden" name="key" value=(form.key);
            fieldset {
                (app_select(form, apps, pushed))
                (app_fields(form))
                (input_and_output(form))
                (more_options(form))
            }
            p.trouble role="alert" { (error.unwrap_or_default()) }
            button.primary { "Submit" }
            output aria-live="polite" {}
        }
    };
    vec![("form", fields)]
}

fn app_select(form: &Form, apps: &[api::AppInfo], pushed: &[api::PushedApp]) -> Html {
    let code_kind = |name: &str| CODE_APPS.iter().find(|(code, _)| *code == name);
    let is_built_in = |app: &&api::AppInfo| code_kind(&app.name).is_none() && app.name != MRJOB;
    html! {
        label {
            (Field::App.label())
            select name=(Field::App.name()) {
                optgroup label="Built in" {
                    @for app in apps.iter().filter(is_built_in) {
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

fn app_fields(form: &Form) -> Html {
    html! {
        label {
            (Field::Files.label())
            input type="file" data-part="app" multiple;
            small { "Your own code: scripts, Python files, or a .wasm component. With python, the first is the job." }
        }
        ul.chosen data-list="app" aria-label=(Field::Files.label()) {}
        div.pair.scripts {
            (text_field(Field::Mapper, &form.mapper, "required", "A script's name, such as map.py, or a command."))
            (text_field(Field::Reducer, &form.reducer, "none", "Without one, the mapper's lines are sorted."))
        }
        (text_field(Field::Flags, &form.flags, "--k 10", "The app's own flags and values, as on the command line."))
    }
}

fn input_and_output(form: &Form) -> Html {
    html! {
        label {
            (Field::Inputs.label())
            textarea name=(Field::Inputs.name()) rows="3" placeholder="books/" spellcheck="false" { (form.inputs) }
            small { "Files, folders/ or globs in the store, one per line." }
        }
        label {
            (Field::Uploads.label())
            input type="file" data-part="input" multiple;
        }
        ul.chosen data-list="input" aria-label=(Field::Uploads.label()) {}
        label {
            (Field::Output.label())
            input type="text" name=(Field::Output.name()) value=(form.output) required spellcheck="false";
        }
        label.check {
            input type="checkbox" name=(Field::Overwrite.name()) checked[form.overwrite.is_some()];
            " " (Field::Overwrite.label())
        }
        div.pair {
            label {
                (Field::Maps.label())
                input type="number" name=(Field::Maps.name()) min="1" max=(MAX_TASKS) value=(form.maps)
                    placeholder="automatic";
                small { "About this many: files are cut at whole MiB." }
            }
            label {
                (Field::Parts.label())
                input type="number" name=(Field::Parts.name()) min="1" max=(limits::PARTS) value=(form.reducers)
                    placeholder="automatic";
                small { "One reducer writes each part." }
            }
        }
    }
}

fn more_options(form: &Form) -> Html {
    let texts = [&form.format, &form.encoding, &form.bad_records, &form.compress];
    let is_filled = texts.iter().any(|text| !text.is_empty()) || form.allow_empty.is_some();
    html! {
        details open[is_filled] {
            summary { "More options" }
            div.pair {
                (text_field(Field::Format, &form.format, "lines", "Such as csv, json, xml:NAME or whole."))
                (text_field(Field::Encoding, &form.encoding, "utf-8", "Of the inputs, such as latin-1."))
                label {
                    (Field::BadRecords.label())
                    input type="number" name=(Field::BadRecords.name()) min="0" max=(limits::BAD_RECORDS)
                        value=(form.bad_records) placeholder="0";
                }
                label {
                    (Field::Compress.label())
                    select name=(Field::Compress.name()) {
                        option value="" { "as the app does" }
                        @for codec in ["gzip", "zstd"] {
                            option value=(codec) selected[codec == form.compress] { (codec) }
                        }
                    }
                }
            }
            label.check {
                input type="checkbox" name=(Field::AllowEmpty.name()) checked[form.allow_empty.is_some()];
                " " (Field::AllowEmpty.label())
            }
        }
    }
}

fn text_field(field: Field, value: &str, placeholder: &str, hint: &str) -> Html {
    html! {
        label {
            (field.label())
            input type="text" name=(field.name()) value=(value) placeholder=(placeholder) spellcheck="false";
            small { (hint) }
        }
    }
}
