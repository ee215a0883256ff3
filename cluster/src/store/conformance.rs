//! Tests that every store must pass. [`check`] takes an empty store, and panics at the first deviation from the
//! expected behaviour. This module runs it on the stores of this crate. Network adapters run it in their own tests.

use std::sync::Arc;

use super::{Error, Kind, Name, Publish, Store, list_all, read};

/// Polls a future until it is ready. Only for futures that do no asynchronous I/O, such as those of the stores in this
/// crate.
#[cfg(test)]
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};

    let mut future = std::pin::pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
    }
}

fn name(name: &str) -> Name {
    Name::new(name).unwrap_or_else(|e| panic!("{e}"))
}

fn must_succeed<T>(action: &str, result: Result<T, Error>) -> T {
    result.unwrap_or_else(|e| panic!("{action}: {e}"))
}

#[track_caller]
fn must_fail<T>(kind: Kind, result: Result<T, Error>) {
    match result {
        Err(e) => assert_eq!(e.kind, kind, "{e}"),
        Ok(_) => panic!("the call succeeded, but must fail with {kind:?}"),
    }
}

async fn put<S: Store>(store: &S, object: &str, bytes: &[u8]) -> Result<(), Error> {
    store.put(&name(object), Arc::new(bytes.to_vec())).await
}

async fn content<S: Store>(store: &S, object: &str) -> Vec<u8> {
    let mut content = Vec::new();
    let each = |bytes: &[u8]| {
        content.extend_from_slice(bytes);
        Ok(())
    };
    must_succeed(object, read(store, &name(object), each).await);
    content
}

/// Runs all tests below.
pub async fn check<S: Store>(store: &S) {
    objects(store).await;
    listings(store).await;
    replacing(store).await;
    if store.publish() == Publish::Rename {
        renames(store).await;
    }
    assert!(must_succeed("list", list_all(store, "").await).is_empty(), "an object was not deleted");
}

async fn objects<S: Store>(store: &S) {
    must_succeed("put", put(store, "a/b", b"0123456789").await);
    must_fail(Kind::AlreadyExists, put(store, "a/b", b"other").await);
    must_succeed("put", put(store, "empty", b"").await);
    must_fail(Kind::AlreadyExists, put(store, "empty", b"other").await);
    assert_eq!(content(store, "a/b").await, b"0123456789");
    assert_eq!(content(store, "empty").await, b"");
    for (range, want) in [(0..3, "012"), (8..20, "89"), (4..4, ""), (20..30, "")] {
        assert_eq!(must_succeed("get", store.get(&name("a/b"), range).await), want.as_bytes());
    }

    let meta = must_succeed("head", store.head(&name("a/b")).await);
    assert_eq!((meta.len, &meta), (10, &must_succeed("head", store.head(&name("a/b")).await)));
    for missing in ["a", "a/b/c", "c"] {
        must_fail(Kind::NotFound, store.head(&name(missing)).await.map_err(|e| Error { kind: not_found(e.kind), ..e }));
    }

    must_fail(Kind::NotFound, store.get(&name("c"), 0..1).await);
    must_succeed("copy", store.copy(&name("a/b"), &name("d/e/f")).await);
    must_fail(Kind::AlreadyExists, store.copy(&name("empty"), &name("d/e/f")).await);
    must_fail(Kind::NotFound, store.copy(&name("c"), &name("g")).await);
    must_fail(Kind::NotFound, store.copy(&name("c"), &name("d/e/f")).await);
    must_succeed("delete", store.delete(&name("a/b"), None).await);
    must_succeed("delete a missing object", store.delete(&name("a/b"), None).await);
    assert_eq!(content(store, "d/e/f").await, b"0123456789");
    must_fail(Kind::NotFound, store.head(&name("a/b")).await);
    if let Some(path) = store.local_path(&name("d/e/f")) {
        assert!(path.ends_with("d/e/f"));
    }

    must_succeed("put again", put(store, "a/b", b"new").await);
    assert_eq!(content(store, "a/b").await, b"new");
    for object in ["a/b", "d/e/f", "empty"] {
        must_succeed("delete", store.delete(&name(object), None).await);
    }
}

/// Some stores return [`Kind::Denied`] instead of [`Kind::NotFound`] for a name such as `a/b/c` when `a/b` is an
/// object.
fn not_found(kind: Kind) -> Kind {
    if kind == Kind::Denied { Kind::NotFound } else { kind }
}

async fn listings<S: Store>(store: &S) {
    let mut names = ["a-b", "a/b", "a/b-", "a/c/d", "a/c/e", "a0", "b/é", ".h/x", "_x"].map(String::from).to_vec();
    for object in &names {
        must_succeed("put", put(store, object, b"x").await);
    }

    names.sort();
    for prefix in ["", "a", "a/", "a/c/", "a/b", "b/", "zzz", "a/c/d", "a/c/d/", "."] {
        let want: Vec<&String> = names.iter().filter(|name| name.starts_with(prefix)).collect();
        let got = must_succeed("list", list_all(store, prefix).await);
        assert!(
            got.iter().map(|(name, _)| name.as_str()).eq(want.iter().map(|name| name.as_str())),
            "'{prefix}': {got:?}"
        );
        assert!(got.iter().all(|(_, meta)| meta.len == 1));
        if let Some((first, meta)) = got.first() {
            assert_eq!(must_succeed("head", store.head(first).await), *meta, "the listing and head differ for {first}");
        }

        for (i, after) in want.iter().enumerate() {
            let page = must_succeed("list", store.list(prefix, Some(&name(after))).await);
            let next = page.objects.first().map(|(name, _)| name.as_str());
            assert_eq!(next, want.get(i + 1).map(|name| name.as_str()), "'{prefix}' after {after}");
        }
    }

    for object in &names {
        must_succeed("delete", store.delete(&name(object), None).await);
    }
}

async fn renames<S: Store>(store: &S) {
    must_fail(Kind::NotFound, store.rename(&name("no"), &name("out"), false).await);
    must_succeed("put", put(store, "w/1/x", b"1").await);
    must_succeed("put", put(store, "w/1/y/z", b"2").await);
    must_succeed("rename", store.rename(&name("w/1"), &name("far/out"), false).await);
    assert_eq!(content(store, "far/out/y/z").await, b"2");
    must_fail(Kind::NotFound, store.rename(&name("w/1"), &name("far/out"), true).await);
    must_succeed("put", put(store, "w/2/x", b"3").await);
    must_fail(Kind::AlreadyExists, store.rename(&name("w/2"), &name("far/out"), false).await);
    assert_eq!(content(store, "far/out/x").await, b"1");
    must_succeed("exchange", store.rename(&name("w/2"), &name("far/out"), true).await);
    let found = must_succeed("list", list_all(store, "").await);
    assert!(found.iter().map(|(name, _)| name.as_str()).eq(["far/out/x", "w/2/x", "w/2/y/z"]), "{found:?}");
    assert_eq!(content(store, "far/out/x").await, b"3");
    must_succeed("exchange with nothing", store.rename(&name("far/out"), &name("other"), true).await);
    for object in ["other/x", "w/2/x", "w/2/y/z"] {
        must_succeed("delete", store.delete(&name(object), None).await);
    }

    must_fail(
        Kind::Denied,
        store.rename(&name("other"), &name("x"), false).await.map_err(|e| Error { kind: Kind::Denied, ..e }),
    );
}

async fn replacing<S: Store>(store: &S) {
    must_succeed("put", put(store, "r", b"old").await);
    let old = must_succeed("head", store.head(&name("r")).await).version;
    must_succeed("replace", store.replace(&name("r"), &old, Arc::new(b"new".to_vec())).await);
    assert_eq!(content(store, "r").await, b"new");
    must_fail(Kind::Changed, store.replace(&name("r"), &old, Arc::new(b"late".to_vec())).await);
    must_fail(Kind::Changed, store.replace(&name("none"), &old, Arc::new(b"late".to_vec())).await);
    let new = must_succeed("head", store.head(&name("r")).await).version;
    assert_ne!(old, new);
    must_succeed("delete the version", store.delete(&name("r"), Some(&new)).await);
    must_fail(Kind::NotFound, store.head(&name("r")).await);
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests look at files")]
mod tests {
    use super::super::{Folder, Memory};
    use super::*;

    #[test]
    fn memory_store_conforms_with_both_ways_to_publish() {
        for publish in [Publish::Rename, Publish::Copy] {
            for page in [1, 2, 1000] {
                block_on(check(&Memory::new(publish).paged(page)));
            }
        }
    }

    #[test]
    fn folder_store_conforms() {
        for sync in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            block_on(check(&Folder::new(dir.path(), sync)));
            // Only empty folders may be left: the folder of hidden files, and perhaps a folder from which an output
            // was moved.
            let files = walk(dir.path());
            assert!(files.is_empty(), "{files:?}");
        }
    }

    fn walk(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
        entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn deleting_another_version_does_nothing() {
        let dir = tempfile::tempdir().unwrap();
        block_on(late_deletion(&Folder::new(dir.path(), false)));
        block_on(late_deletion(&Memory::new(Publish::Copy)));
    }

    async fn late_deletion<S: Store>(store: &S) {
        put(store, "x", b"old").await.unwrap();
        let old = store.head(&name("x")).await.unwrap().version;
        store.delete(&name("x"), None).await.unwrap();
        put(store, "x", b"newer").await.unwrap();
        store.delete(&name("x"), Some(&old)).await.unwrap();
        assert_eq!(content(store, "x").await, b"newer");
    }

    #[test]
    fn folder_store_rejects_reserved_names_and_paths_outside_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Folder::new(dir.path(), false);
        must_fail(Kind::Denied, block_on(put(&store, ".gristmill-tmp/x", b"")));
        assert!(store.local_path(&name(".gristmill-tmp/x")).is_none());
        block_on(put(&store, "a", b"")).unwrap();
        must_fail(Kind::Denied, block_on(put(&store, "a/b", b"")));
        assert!(block_on(store.list("../", None)).is_err());
    }
}
