//! Pages for files in the store: the content of a folder, the beginning of a file, and the logs of tasks.

use std::collections::BTreeMap;

use gristmill_proto::v1 as api;
use maud::{Markup, html};

use super::job::heading;
use super::{Sections, Visitor, encoded, size, time};
use gristmill_engine::sizes::counted;

/// Files and folders directly inside a folder.
#[derive(Default)]
struct Listing<'f> {
    /// Subfolders by name, each with (number of files below it, their total bytes, latest modification time).
    folders: BTreeMap<&'f str, (u64, u64, u64)>,
    files: Vec<(&'f str, &'f api::FileInfo)>,
}

impl<'f> Listing<'f> {
    fn of(folder: &str, files: &'f [api::FileInfo]) -> Self {
        let mut listing = Self::default();
        for file in files {
            let Some(rest) = file.name.strip_prefix(folder) else { continue };
            match rest.split_once('/') {
                Some((name, _)) => {
                    let (files, bytes, modified_ms) = listing.folders.entry(name).or_default();
                    *files += 1;
                    *bytes += file.bytes;
                    *modified_ms = file.modified_ms.max(*modified_ms);
                }
                None => listing.files.push((rest, file)),
            }
        }
        listing
    }
}

/// The folder that contains a file or a folder. A folder's name ends in '/', or is empty for the root.
pub(crate) fn parent(name: &str) -> &str {
    name.trim_end_matches('/').rfind('/').map_or("", |slash| &name[..=slash])
}

/// The URL of a folder's page.
pub(crate) fn address(folder: &str) -> String {
    format!("/ui/data?below={}", encoded(folder))
}

/// The URL for downloading a file.
fn download_url(name: &str) -> String {
    format!("/ui/data/file?name={}", encoded(name))
}

/// Renders the contents of `folder`, which ends in '/' or is empty for the root. `more` is true if `files` is
/// incomplete.
pub(crate) fn sections(folder: &str, files: &[api::FileInfo], more: bool, visitor: &Visitor) -> Sections {
    let listing = Listing::of(folder, files);
    let list = html! {
        @if files.is_empty() {
            p.empty { "This folder is empty." }
        } @else {
            (table(folder, &listing, visitor))
        }
        @if more {
            p.hint {
                "Some files are not shown. To list all, run "
                code { "gristmill data ls " (folder) }
            }
        }
    };

    let may_write = visitor.may("data.write") || visitor.may("data.write.any");
    let can_be_input = !folder.is_empty() && !files.is_empty();
    let title = html! {
        div.title {
            (breadcrumbs(folder))
            @if can_be_input && visitor.may("jobs.submit") {
                div.actions {
                    a.button href=(format!("/ui/submit?below={}", encoded(folder))) { "Use as input" }
                }
            }
        }
    };
    let upload_form = html! {
        @if may_write {
            (upload(folder, visitor))
        }
    };
    vec![("folder", title), ("upload", upload_form), ("files", list)]
}

/// Breadcrumbs for a folder or a file, with a link to each enclosing folder.
fn breadcrumbs(name: &str) -> Markup {
    let file_start = name.rfind('/').map_or(0, |slash| slash + 1);
    let (folder, file) = name.split_at(file_start);
    let mut parts = Vec::new();
    let mut start = 0;
    for (slash, _) in folder.match_indices('/') {
        parts.push((&folder[start..slash], &folder[..=slash]));
        start = slash + 1;
    }

    html! {
        h1 {
            a href="/ui/data" { "Data" }
            @for (name, full_name) in parts {
                span.id { " / " }
                a href=(address(full_name)) { (name) }
            }
            @if !file.is_empty() {
                span.id { " / " }
                (file)
            }
        }
    }
}

fn upload(folder: &str, visitor: &Visitor) -> Markup {
    let target = if folder.is_empty() { &visitor.prefix } else { folder };
    html! {
        form.filter data-upload=(target) {
            label {
                @if target != folder {
                    "Upload to "
                    strong { (target) }
                    " "
                }
                input aria-label="Files to upload" type="file" name="files" multiple required;
            }
            button { "Upload" }
            output aria-live="polite" {}
        }
    }
}

fn table(folder: &str, listing: &Listing<'_>, visitor: &Visitor) -> Markup {
    html! {
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Name" }
                        th.number { "Size" }
                        th { "Changed" }
                        th {}
                    }
                }
                tbody {
                    @for (name, (files, bytes, modified_ms)) in &listing.folders {
                        @let full_name = format!("{folder}{name}/");
                        tr {
                            td {
                                a href=(address(&full_name)) { (name) "/" }
                                " "
                                span.id { (counted(*files, "file")) }
                            }
                            td.number { (size(*bytes)) }
                            td { (time(*modified_ms)) }
                            td.buttons {
                                @if may_remove(visitor, &full_name) {
                                    (remove_button(&full_name))
                                }
                            }
                        }
                    }
                    @for (name, file) in &listing.files {
                        tr {
                            td {
                                a href=(format!("/ui/data/view?name={}", encoded(&file.name))) { (name) }
                            }
                            td.number { (size(file.bytes)) }
                            td { (time(file.modified_ms)) }
                            td.buttons {
                                a href=(download_url(&file.name)) download { "Download" }
                                @if may_remove(visitor, &file.name) {
                                    (remove_button(&file.name))
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn may_remove(visitor: &Visitor, name: &str) -> bool {
    let is_in_own_folder = !visitor.prefix.is_empty() && name.starts_with(&visitor.prefix);
    visitor.may("data.write.any") || (is_in_own_folder && visitor.may("data.write"))
}

/// The button that removes a file, or a folder if the name ends in '/'.
fn remove_button(name: &str) -> Markup {
    let question = if name.ends_with('/') {
        format!("Remove the folder {name} and everything in it?")
    } else {
        format!("Remove {name}?")
    };

    html! {
        form.inline method="post" action="/ui/data/remove" data-confirm=(question) {
            input type="hidden" name="name" value=(name);
            button.plain { "Remove" }
        }
    }
}

/// Renders the beginning of a file as text. `is_complete` is true if `text` is the complete file.
pub(crate) fn view(name: &str, text: &str, is_complete: bool) -> Sections {
    let title = html! {
        div.title {
            (breadcrumbs(name))
            div.actions {
                a.button.primary href=(download_url(name)) download { "Download" }
            }
        }
    };
    let shown = html! {
        @if !is_complete {
            p.hint { "Only the beginning of the file is shown." }
        }
        pre.preview.card tabindex="0" { (text) }
    };
    vec![("folder", title), ("file", shown)]
}

/// Renders the log lines of a job's tasks, or of one task. `left_out` is the number of earlier lines that are not
/// shown.
pub(crate) fn log(
    job: &api::JobStatus,
    task: &str,
    lines: &[api::LogLine],
    left_out: u64,
    visitor: &Visitor,
) -> Sections {
    let log = html! {
        @if !task.is_empty() {
            h2 { "Log of " (task) }
        }
        @if left_out > 0 {
            p.hint.command {
                "Not shown: " (counted(left_out, "earlier line")) ". To print all, run "
                code { "gristmill job logs " (job.id) }
            }
        }
        @if lines.is_empty() {
            p.empty { "No log lines." }
        } @else {
            div.scrolls {
                table.log {
                    thead {
                        tr {
                            th { "Time" }
                            th { "Task" }
                            th { "Attempt" }
                            th { "Worker" }
                            th { "Line" }
                        }
                    }
                    tbody {
                        @for line in lines {
                            tr {
                                td { (time(line.time_ms)) }
                                td { (line.task) }
                                td { (line.attempt) }
                                td { (line.worker) }
                                td.text { code { (line.line) } }
                            }
                        }
                    }
                }
            }
        }
    };
    vec![("state", heading(job, Some(visitor), "/log")), ("log", log)]
}
