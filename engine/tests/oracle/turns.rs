//! Several threads of a folding job map one compressed file.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::codec::Compression;
use gristmill_engine::error::Error;
use gristmill_engine::job::{AppJob, Target};

use crate::world::{Run, Shape, World, compressed, parts};

/// Counts lines. Mapping the first chunk blocks until another chunk has been mapped.
#[derive(Default)]
struct Overtaken {
    is_overtaken: Mutex<bool>,
    changed: Condvar,
}

impl App for Overtaken {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        if chunk.begins_input() {
            let waited = self.changed.wait_timeout_while(self.is_overtaken.lock().unwrap(), PATIENCE, |is| !*is);
            assert!(*waited.unwrap().0, "no other thread maps the file");
        }
        for line in chunk.records() {
            if line == b"bad" { out.bad_record(line, "it says so") } else { out.emit(line, 1) }
        }
        *self.is_overtaken.lock().unwrap() = true;
        self.changed.notify_all();
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        out.pair(key, values.iter().sum());
    }
}

const PATIENCE: Duration = Duration::from_secs(120);

/// Counts the lines of a gzip file of several chunks that begins with `first`, and lacks its last `cut` bytes. Each
/// test passes a different number of threads, so that it does not share its pool.
fn count(threads: usize, first: &str, cut: usize) -> Result<String, Error> {
    let packed = compressed(Compression::Gzip, [first, &"a\nbc\n".repeat(40_000)].concat().as_bytes());
    let world = World::named([("lines.gz", packed[..packed.len() - cut].to_vec())]);
    let options = world.options(Shape::parts(1), Run::tight());
    let target = Target::Folder { path: world.output(), overwrite: false };
    world.run_to(&AppJob(Overtaken::default()), &options, threads, target)?;
    Ok(String::from_utf8(parts(&world.output()).concat()).unwrap())
}

#[test]
fn threads_map_chunks_of_one_file_at_once() {
    assert_eq!(count(5, "first\n", 0).unwrap(), "a\t40000\nbc\t40000\nfirst\t1\n");
}

#[test]
fn the_first_fault_in_the_file_fails_the_job() {
    let (truncated, bad) = (count(6, "first\n", 4), count(6, "bad\n", 4));
    assert!(matches!(truncated, Err(Error::Read { .. })), "{truncated:?}");
    assert!(matches!(bad, Err(Error::BadRecord { offset: 0, .. })), "{bad:?}");
}
