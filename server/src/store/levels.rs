//! Lists one level of a folder in a bucket, and adds up what is below a folder. These are the counterparts of
//! [`Folder::level`](gristmill_cluster::store::Folder::level) and its `tally`.

use std::collections::BTreeMap;

use gristmill_cluster::store::{Error, Level, Meta, Name, Store as _, Tally};
use object_store::ListResult;
use object_store::list::PaginatedListOptions;

use super::answers::OddKeys;
use super::failure;
use super::objects::{Objects, meta_of};

impl Objects {
    pub(super) async fn level(&self, prefix: &str, after: &str, limit: usize) -> Result<Level, Error> {
        let folder = format!("{}{prefix}", self.0.prefix);
        let sent_prefix = self.sendable_prefix(&folder);
        let mut options = PaginatedListOptions { max_keys: Some(limit), ..Default::default() };
        if !after.is_empty() {
            options.offset = Some(format!("{folder}{after}"));
        }
        // With a shorter prefix, the service would group the keys of another level.
        if sent_prefix == folder {
            options.delimiter = Some("/".into());
        }

        let mut level = Level::default();
        loop {
            let listed = self.0.client.pages().list_paginated(Some(sent_prefix), options.clone()).await;
            let listed = listed.map_err(|e| failure::from_library("list", format!("'{prefix}'"), &e))?;

            // Not every service supports an offset, and some repeat the folder that it names.
            let mut entries = entries_of(&listed.result, &folder);
            entries.retain(|name, _| name.as_str() > after);
            let last = entries.keys().next_back().cloned();
            for (entry, meta) in entries {
                let name = entry.strip_suffix('/').unwrap_or(&entry).to_string();
                let is_valid = Name::new(format!("{prefix}{name}")).is_ok();
                match meta {
                    Listed::Object(meta) if is_valid => level.objects.push((name, meta)),
                    Listed::Folder if is_valid => level.folders.push(name),
                    _ => level.left_out.push(entry),
                }
            }

            if listed.page_token.is_none() {
                return Ok(level);
            }
            if last.is_some() {
                return Ok(Level { next: last, ..level });
            }
            options.page_token = listed.page_token;
        }
    }

    /// Stops at the end of the page that reaches `limit` objects.
    pub(super) async fn tally(&self, prefix: &str, limit: usize) -> Result<Tally, Error> {
        let mut tally = Tally::default();
        let mut counted = 0;
        let mut after = None;
        loop {
            let mut page = self.list(prefix, after.as_ref()).await?;
            for (name, meta) in &page.objects {
                tally.add(name.as_str(), meta);
            }

            counted += page.objects.len();
            if !page.more || counted >= limit {
                return Ok(Tally { has_more: page.more, ..tally });
            }
            after = page.objects.pop().map(|(name, _)| name);
        }
    }
}

enum Listed {
    Object(Meta),
    Folder,
    /// See [`OddKeys`].
    Odd,
}

/// What a page of a listing has directly in `folder`, by name. A folder's name ends with a slash, because services sort
/// it so.
fn entries_of(page: &ListResult, folder: &str) -> BTreeMap<String, Listed> {
    let objects = page.objects.iter().map(|meta| (meta.location.to_string(), Listed::Object(meta_of(meta))));
    let folders = page.common_prefixes.iter().map(|path| (format!("{path}/"), Listed::Folder));
    let odd_keys = page.extensions.get::<OddKeys>().into_iter().flat_map(|OddKeys(keys)| keys);
    let odd_keys = odd_keys.map(|key| (key.clone(), Listed::Odd));

    let mut entries = BTreeMap::new();
    for (key, listed) in objects.chain(folders).chain(odd_keys) {
        let Some(name) = key.strip_prefix(folder) else { continue };
        match name.find('/') {
            Some(slash) => entries.insert(name[..=slash].to_string(), Listed::Folder),
            None => entries.insert(name.to_string(), listed),
        };
    }
    entries
}
