//! Size of the log on disk: purged entries are removed, a database that has grown is rebuilt, and a full disk loses
//! nothing.

use super::*;

/// Appends entries without waiting until they are durable.
async fn begin(store: &mut ModelStore, entries: Vec<Entry>) -> impl Future<Output = ()> + use<> {
    let (signal, flushed) = Types::<Rt>::oneshot();
    store.append(entries, openraft::storage::IOFlushed::signal(signal)).await.unwrap();
    async move { flushed.await.unwrap().unwrap() }
}

#[test]
fn purged_entries_are_removed_as_fast_as_new_ones_arrive() {
    run(async {
        let disk = new_disk(5).await;
        let ms = std::time::Duration::from_millis;
        disk.set_faults(Faults { sync_min: ms(1), sync_max: ms(1), ..Faults::default() });
        let mut store = reopen(&disk).await.unwrap();
        let mut before = begin(&mut store, vec![entry(1, 0, 1)]).await;
        for round in 0..40 {
            // Always keep one more write in the queue, so that the writer is never idle.
            let next = begin(&mut store, (0..1000).map(|i| entry(1, round * 1000 + i + 1, 1)).collect()).await;
            before.await;
            before = next;
            store.purge(LogId::new_term_index(1, round * 1000)).await.unwrap();
        }
        before.await;
        let left = disk.boot().0.range(b"l", b"m", usize::MAX).unwrap().len();
        assert!(left < 8000, "the database has {left} entries, but only 1000 are not purged");
    });
}

#[test]
fn a_database_that_has_grown_is_rebuilt() {
    run(async {
        let disk = new_disk(5).await;
        let mut store = reopen(&disk).await.unwrap();
        for first in (0..5000).step_by(10) {
            append(&mut store, (first..first + 10).map(|i| entry(1, i, 1000)).collect()).await.unwrap();
            store.purge(LogId::new_term_index(1, first + 4)).await.unwrap();
            // Allow the rebuild threshold, plus the bytes that are written between two checks of the size.
            let size = store.bytes_on_disk().unwrap();
            assert!(size < FLOOR + 30_000, "{size} bytes after entry {first}");
        }
        let (used, rebuilds) = store.used();
        // At most 25 entries remain: 5 that are not purged, and 10 purged ones from each of the last two rounds.
        // Removal lags because a purge must be durable first, so its entries are only removed with the next group of
        // writes.
        assert!((10..100).contains(&rebuilds) && used <= 25 * 1041, "{rebuilds} rebuilds, {used} bytes used");
        store.stop().await.unwrap();
        let store = reopen(&disk).await.unwrap();
        assert_eq!(store.used().0, 5 * 1041, "the size is counted again at the start");
    });
}

#[test]
fn a_rebuild_without_space_ends_the_log_and_loses_nothing() {
    run(async {
        let disk = new_disk(5).await;
        let mut store = reopen(&disk).await.unwrap();
        disk.set_faults(Faults { rebuild_error: Some(std::io::ErrorKind::StorageFull), ..Faults::default() });
        let mut acknowledged = 0;
        let error = loop {
            let entries = (0..100).map(|i| entry(1, acknowledged + i, 1000)).collect();
            if let Err(error) = append(&mut store, entries).await {
                break error.to_string();
            }
            acknowledged += 100;
            if let Err(error) = store.purge(LogId::new_term_index(1, acknowledged - 11)).await {
                break error.to_string();
            }
            assert!(acknowledged < 5000, "the database was never rebuilt");
        };
        assert!(error.contains("rebuild"), "{error}");
        disk.set_faults(Faults::default());
        drop(store);
        let mut store = reopen(&disk).await.unwrap();
        let (_, entries) = contents(&mut store).await;
        let expected: Vec<_> = (acknowledged - 10..acknowledged).map(|index| (1, index)).collect();
        // The log may hold extra entries at both ends: the failure may have lost the last purge, and unacknowledged
        // entries may have survived.
        assert!(entries.windows(10).any(|some| some == expected), "{entries:?}");
    });
}
