//! `Data.List`: lists the files that a name or a glob selects, or one level of a folder.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gristmill_cluster::control::rights::{Principal, SHARED};
use gristmill_cluster::store::{Error, Kind, Level, Meta, Name, PAGE, Pattern, Store as _, Tally, is_folder_marker};
use gristmill_proto::v1 as api;
use tonic::Status;

use super::{Data, MAX_CALLS, is_reserved, parse_name, status, with_retries};

/// Maximum objects examined for one page of a listing, or for the totals of one folder.
const MAX_SCANNED: usize = 20_000;
/// Number of objects that the folders of one page share for their totals.
const TALLIED_PER_PAGE: usize = 100_000;
/// Files in one page of a listing, if the request names no size.
const DEFAULT_PAGE_SIZE: usize = 1000;
/// Maximum files in one page of a listing.
const MAX_PAGE_SIZE: usize = 10_000;
/// Maximum number of invalid keys that one page of a listing reports as skipped.
const MAX_LEFT_OUT: usize = 100;

impl Data {
    pub(super) async fn list_matches(
        &self,
        who: &Principal,
        mut request: api::ListDataRequest,
    ) -> Result<api::ListDataResponse, Status> {
        if request.pattern.is_empty() && !self.node.may_read(who, "") {
            request.pattern = who.prefix.to_string();
        }

        let pattern = self.parse_pattern(who, &request.pattern).await?;
        // Also accept the name of the user's own folder without its trailing slash.
        let prefix = pattern.prefix();
        if !self.node.may_read(who, prefix) && !self.node.may_read(who, &format!("{prefix}/")) {
            return Err(self.refuse(who, "Data/List", &request.pattern));
        }

        let mut page = self.page(&pattern, &request).await?;
        page.files.retain(|file| self.node.may_read(who, &file.name));
        page.left_out.retain(|key| self.node.may_read(who, key));
        Ok(page)
    }

    /// As for the input of a job, a text is a glob only if no file or folder has that name.
    async fn parse_pattern(&self, who: &Principal, text: &str) -> Result<Pattern, Status> {
        if Pattern::has_wildcards(text)
            && let Ok(literal) = Pattern::literal(text)
            && self.node.may_read(who, text)
            && self.is_name(text).await.map_err(status)?
        {
            return Ok(literal);
        }
        Pattern::new(text).map_err(|e| Status::invalid_argument(e.text))
    }

    /// Whether a file or a folder has this name.
    async fn is_name(&self, text: &str) -> Result<bool, Error> {
        let name = Name::new(text.trim_end_matches('/'))?;
        if !text.ends_with('/') && self.exists(&name).await {
            return Ok(true);
        }

        let below = name.below();
        match with_retries(|| self.store.level(&below, "", 1)).await {
            // The store may reject the characters of a glob.
            Err(e) if e.kind == Kind::Denied => Ok(false),
            level => Ok(level? != Level::default()),
        }
    }

    async fn page(&self, pattern: &Pattern, request: &api::ListDataRequest) -> Result<api::ListDataResponse, Status> {
        let page_size = page_size(request);
        let mut after = match request.page_token.as_str() {
            "" => None,
            token => Some(Name::new(token).map_err(|_| Status::invalid_argument("the page token is invalid"))?),
        };

        let mut response = api::ListDataResponse::default();
        let mut scanned = 0;
        loop {
            let page = with_retries(|| self.store.list(pattern.prefix(), after.as_ref())).await.map_err(status)?;
            let last = page.objects.last().map(|(name, _)| name.clone());
            let room = MAX_LEFT_OUT.saturating_sub(response.left_out.len());
            response.left_out.extend(page.left_out.into_iter().take(room));
            scanned += page.objects.len();

            for (name, meta) in &page.objects {
                if pattern.matches(name) && !is_reserved(name.as_str()) {
                    response.files.push(file_info(name.to_string(), meta));
                }
                if response.files.len() == page_size {
                    if page.more || last.as_ref() != Some(name) {
                        response.next_page_token = name.to_string();
                    }
                    return Ok(response);
                }
            }

            match last {
                Some(last) if page.more && scanned < MAX_SCANNED => after = Some(last),
                Some(last) if page.more => {
                    return Ok(api::ListDataResponse { next_page_token: last.into(), ..response });
                }
                _ => return Ok(response),
            }
        }
    }

    pub(super) async fn list_level(
        &self,
        who: &Principal,
        request: &api::ListDataRequest,
    ) -> Result<api::ListDataResponse, Status> {
        let folder = match request.pattern.trim_end_matches('/') {
            "" => String::new(),
            name => parse_name(name)?.below(),
        };
        if !self.node.may_read(who, &folder) {
            return self.list_entrances(who, &folder).await;
        }

        let limit = page_size(request).min(PAGE);
        let level = with_retries(|| self.store.level(&folder, &request.page_token, limit)).await.map_err(status)?;
        let is_visible = |name: &String| !is_reserved(name) && self.node.may_read(who, name);
        let full_name = |name: &String| format!("{folder}{name}");

        let objects = level.objects.iter().filter(|(name, meta)| !is_folder_marker(name, meta));
        let files = objects.map(|(name, meta)| file_info(full_name(name), meta));
        let files = files.filter(|file| is_visible(&file.name)).collect();
        let left_out = level.left_out.iter().map(full_name).filter(is_visible).take(MAX_LEFT_OUT).collect();

        let subfolders = level.folders.iter().map(|name| full_name(name) + "/").filter(is_visible).collect();
        let mut folders = self.tally_all(subfolders).await?;
        // A file system may have folders without files, but they are not part of the store.
        folders.retain(|(_, tally)| !tally.is_empty());

        let outputs = self.outputs_around(&folder).await?;
        let output = outputs.first().map(|(output, _)| output.below());
        Ok(api::ListDataResponse {
            files,
            folders: folders.into_iter().map(folder_info).collect(),
            output: output.filter(|output| self.node.may_read(who, output)).unwrap_or_default(),
            next_page_token: level.next.unwrap_or_default(),
            left_out,
        })
    }

    /// Lists the folders that a user may read below a folder that they may not. These need not exist.
    async fn list_entrances(&self, who: &Principal, folder: &str) -> Result<api::ListDataResponse, Status> {
        let mut names = vec![who.prefix.to_string(), SHARED.to_string()];
        names.retain(|name| name.starts_with(folder) && self.node.may_read(who, name));
        if names.is_empty() {
            return Err(self.refuse(who, "Data/List", folder));
        }

        names.sort();
        let folders = self.tally_all(names).await?.into_iter().map(folder_info).collect();
        Ok(api::ListDataResponse { folders, ..Default::default() })
    }

    async fn tally_all(&self, folders: Vec<String>) -> Result<Vec<(String, Tally)>, Status> {
        let limit = MAX_SCANNED.min(TALLIED_PER_PAGE / folders.len().max(1));
        let calls: Vec<_> = folders.into_iter().map(|folder| self.tally(folder, limit)).collect();
        stream::iter(calls).buffered(MAX_CALLS).try_collect().await.map_err(status)
    }

    async fn tally(&self, folder: String, limit: usize) -> Result<(String, Tally), Error> {
        let tally = match with_retries(|| self.store.tally(&folder, limit)).await {
            // A folder that the store cannot read, such as `lost+found`, must not hide its neighbours.
            Err(e) if e.kind == Kind::Denied => Tally { has_more: true, ..Tally::default() },
            tally => tally?,
        };
        Ok((folder, tally))
    }
}

fn page_size(request: &api::ListDataRequest) -> usize {
    match request.page_size {
        0 => DEFAULT_PAGE_SIZE,
        requested => MAX_PAGE_SIZE.min(requested as usize),
    }
}

fn file_info(name: String, meta: &Meta) -> api::FileInfo {
    api::FileInfo { name, bytes: meta.len, crc32c: None, modified_ms: meta.modified_ms }
}

fn folder_info((name, tally): (String, Tally)) -> api::FolderInfo {
    let Tally { files, bytes, modified_ms, has_more, .. } = tally;
    api::FolderInfo { name, files, bytes, modified_ms, has_more }
}
