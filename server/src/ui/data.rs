//! Pages for files in the store: the content of a folder, and the beginning of a file.

use gristmill_cluster::control::rights::SHARED;
use gristmill_cluster::store::Name;
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::Table;
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{Sections, Visitor, encoded, size, time};
use gristmill_engine::sizes::counted;

/// One page of what is directly in a folder.
pub(crate) struct Listing<'l> {
    /// Ends in '/', or is empty for the root.
    pub(crate) folder: &'l str,
    pub(crate) page: &'l api::ListDataResponse,
    pub(crate) is_first_page: bool,
    /// The manifest of `page.output`, if the folder is the output of a job, or lies in one.
    pub(crate) table: Option<&'l Table>,
}

impl Listing<'_> {
    fn has_entries(&self) -> bool {
        !self.page.files.is_empty() || !self.page.folders.is_empty()
    }

    fn is_only_page(&self) -> bool {
        self.is_first_page && self.page.next_page_token.is_empty()
    }

    /// The question before a file or folder is removed. `None` for a part, which cannot be removed by itself.
    fn removal_question(&self, name: &str) -> Option<String> {
        let output = &self.page.output;
        if let Some(table) = self.table
            && let Some(path) = name.strip_prefix(output)
        {
            if table.part(path).is_some() {
                return None;
            }
            if path == SUCCESS {
                return Some(format!("Remove {name}? No job can then add to {output}, and its history is lost."));
            }
            if let Some(rows) = rows_below(table, path) {
                return Some(format!("Drop the partition {path} with its {} from {output}?", counted(rows, "row")));
            }
        }

        if name.ends_with('/') {
            return Some(format!("Remove the folder {name} and everything in it?"));
        }
        Some(format!("Remove {name}?"))
    }
}

/// The rows that a table has in and below one of its folders. `None` unless that is a partition.
fn rows_below(table: &Table, path: &str) -> Option<u64> {
    if !path.ends_with('/') {
        return None;
    }
    table.parts_below(path).map(|part| part.summary.records).reduce(u64::saturating_add)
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

pub(crate) fn sections(listing: &Listing<'_>, visitor: &Visitor) -> Sections {
    let forms = html! {
        @if let Some(table) = listing.table {
            (partition_note(listing, table))
        } @else if let Some(target) = upload_target(listing.folder, visitor) {
            (upload(listing.folder, target, visitor))
        }
    };
    vec![("folder", title(listing, visitor)), ("upload", forms), ("files", entries(listing, visitor))]
}

fn title(listing: &Listing<'_>, visitor: &Visitor) -> Html {
    let Listing { folder, page, table, .. } = *listing;
    let can_be_input = !folder.is_empty() && listing.has_entries();
    html! {
        div.title {
            (breadcrumbs(folder))
            div.actions {
                @for (place, label) in [(visitor.prefix.as_str(), "Your files"), (SHARED, "Shared files")] {
                    @if !place.is_empty() && place != folder {
                        a href=(address(place)) { (label) }
                    }
                }
                @if can_be_input && visitor.may("jobs.submit") {
                    a.button href=(format!("/ui/submit?below={}", encoded(folder))) { "Use as input" }
                }
                @if table.is_some() && page.output == folder {
                    a.button.primary href=(format!("/ui/data/output?below={}", encoded(folder))) download { "Download" }
                }
            }
        }
    }
}

fn partition_note(listing: &Listing<'_>, table: &Table) -> Html {
    let output = &listing.page.output;
    let rows = listing.folder.strip_prefix(output).and_then(|path| rows_below(table, path));
    html! {
        @if let Some(rows) = rows {
            p { "This partition has " (counted(rows, "row")) " of the table " a href=(address(output)) { (output) } }
        }
    }
}

/// Breadcrumbs for a folder or a file, with a link to each enclosing folder.
fn breadcrumbs(name: &str) -> Html {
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

/// The folder that the forms on the page of `folder` write to.
fn upload_target<'f>(folder: &'f str, visitor: &'f Visitor) -> Option<&'f str> {
    if may_write(visitor, folder) {
        return Some(folder);
    }

    let leads_to_own_folder = visitor.prefix.starts_with(folder) && may_write(visitor, &visitor.prefix);
    leads_to_own_folder.then_some(visitor.prefix.as_str())
}

/// Only the server knows who may write to an attached bucket, so its pages offer all forms.
fn may_write(visitor: &Visitor, name: &str) -> bool {
    let is_in_own_folder = !visitor.prefix.is_empty() && name.starts_with(&visitor.prefix);
    let is_in_bucket = !Name::scheme(name).is_empty();
    visitor.may("data.write.any") || (visitor.may("data.write") && (is_in_own_folder || is_in_bucket))
}

/// The forms that upload files and create a folder. `assets/data.js` fills in the question and the report.
fn upload(folder: &str, target: &str, visitor: &Visitor) -> Html {
    html! {
        @if target != folder {
            p { "New files and folders go to " strong { (target) } }
        }
        form.filter data-upload=(target) {
            label { "Files " input type="file" name="files" multiple; }
            label { "Folder " input type="file" name="folder" webkitdirectory; }
            button { "Upload" }
            output aria-live="polite" {}
        }
        div #existing .card role="alert" hidden {
            p {}
            div.filter {
                button type="button" value="replace" { "Replace" }
                button type="button" value="skip" { "Skip" }
                button.plain type="button" value="cancel" { "Cancel the upload" }
            }
        }
        div #uploaded role="status" {}
        form.filter method="post" action="/ui/data/folder" {
            (visitor.form_key())
            input type="hidden" name="below" value=(target);
            input name="name" aria-label="Name of a new folder" placeholder="Name of a new folder" required;
            button { "Create folder" }
        }
    }
}

fn entries(listing: &Listing<'_>, visitor: &Visitor) -> Html {
    let Listing { folder, page, is_first_page, .. } = *listing;
    html! {
        @if listing.has_entries() {
            (table(listing, visitor))
        } @else if listing.is_only_page() {
            p.empty { "This folder is empty." }
        }
        @if !page.left_out.is_empty() {
            p.hint { "Not shown, because they are links or their names are not valid: " (page.left_out.join(", ")) }
        }
        @if !listing.is_only_page() {
            p.filter {
                @if !is_first_page {
                    a href=(address(folder)) { "First page" }
                }
                @if !page.next_page_token.is_empty() {
                    a rel="next" href=(format!("{}&after={}", address(folder), encoded(&page.next_page_token))) {
                        "Next page"
                    }
                }
            }
        }
    }
}

fn table(listing: &Listing<'_>, visitor: &Visitor) -> Html {
    let short_name = |name: &str| name.strip_prefix(listing.folder).unwrap_or(name).to_string();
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
                    @for folder in &listing.page.folders {
                        // The figures of a large folder cover only some of its files.
                        @let at_least = if folder.has_more { "at least " } else { "" };
                        tr {
                            td {
                                a href=(address(&folder.name)) { (short_name(&folder.name)) }
                                " "
                                span.id { (at_least) (counted(folder.files, "file")) }
                            }
                            td.number { (at_least) (size(folder.bytes)) }
                            td { @if !folder.has_more { (time(folder.modified_ms)) } }
                            td.buttons { (remove_button(listing, &folder.name, visitor)) }
                        }
                    }
                    @for file in &listing.page.files {
                        tr {
                            td {
                                a href=(format!("/ui/data/view?name={}", encoded(&file.name))) { (short_name(&file.name)) }
                            }
                            td.number { (size(file.bytes)) }
                            td { (time(file.modified_ms)) }
                            td.buttons {
                                a href=(download_url(&file.name)) download { "Download" }
                                (remove_button(listing, &file.name, visitor))
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The button that removes a file, or a folder if the name ends in '/'. Nothing if that is not possible.
fn remove_button(listing: &Listing<'_>, name: &str, visitor: &Visitor) -> Html {
    html! {
        @if may_write(visitor, name) {
            @if let Some(question) = listing.removal_question(name) {
                form.inline method="post" action="/ui/data/remove" data-confirm=(question) {
                    (visitor.form_key())
                    input type="hidden" name="name" value=(name);
                    button.plain { "Remove" }
                }
            }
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
