//! Watches the outputs in a store like a reader that polls all the time: each must be complete or absent. Tests that
//! kill nodes use it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Shortest pause between two checks. After a long check, the pause is four times as long as the check, so that the
/// watcher uses at most a fifth of a CPU.
const PAUSE: Duration = Duration::from_millis(1);

/// A thread that checks outputs until it is stopped.
pub(crate) struct Watch {
    over: Arc<AtomicBool>,
    looks: JoinHandle<(usize, Vec<String>)>,
}

impl Watch {
    /// Watches every output in this folder.
    pub(crate) fn of(folder: PathBuf) -> Self {
        let over: Arc<AtomicBool> = Arc::default();
        let until = over.clone();
        let looks = std::thread::spawn(move || {
            let (mut whole, mut partial) = (0, Vec::new());
            loop {
                // The last check begins after the last job has ended, so that it finds an output.
                let (is_last, begun) = (until.load(Relaxed), Instant::now());
                for output in fs::read_dir(&folder).into_iter().flatten().flatten() {
                    match look(&output.path()) {
                        Ok(()) => whole += 1,
                        Err(why) => partial.push(why),
                    }
                }
                if is_last {
                    return (whole, partial);
                }
                std::thread::sleep(PAUSE.max(begun.elapsed() * 4));
            }
        });
        Self { over, looks }
    }

    /// Stops the watcher. It must have seen complete outputs, and no partial ones.
    pub(crate) fn end(self) {
        self.over.store(true, Relaxed);
        let (whole, partial) = self.looks.join().expect("the watcher must not panic");
        assert!(
            partial.is_empty(),
            "{} partial outputs were seen: {:#?}",
            partial.len(),
            &partial[..partial.len().min(5)]
        );
        assert!(whole > 0, "the watcher saw no complete output");
    }
}

/// Checks that an output is complete. A failure is ignored if the output was replaced during the check.
fn look(output: &Path) -> Result<(), String> {
    // The inode number of a deleted folder may be reused, so the creation time is compared too.
    let folder = || fs::metadata(output).map(|meta| (meta.ino(), meta.created().ok())).ok();
    let before = folder();
    match whole(output) {
        Err(why) if folder() == before => Err(format!("{}: {why}", output.display())),
        _ => Ok(()),
    }
}

fn whole(output: &Path) -> Result<(), String> {
    let success = fs::read(output.join("_SUCCESS")).map_err(|e| format!("_SUCCESS: {e}"))?;
    let manifest: serde_json::Value = serde_json::from_slice(&success).map_err(|e| format!("_SUCCESS: {e}"))?;
    for part in manifest["parts"].as_array().ok_or("no parts")? {
        let name = part["name"].as_str().ok_or("a part without a name")?;
        let length = fs::metadata(output.join(name)).map_err(|e| format!("{name}: {e}"))?.len();
        let plain = !name.contains('.');
        if plain && Some(length) != part["bytes"].as_u64() {
            return Err(format!("{name} has {length} bytes, _SUCCESS says {}", part["bytes"]));
        }
    }
    Ok(())
}

#[test]
fn the_watcher_detects_partial_outputs() {
    let folder = crate::program::folder();
    folder.out("run wordcount in.txt -o outputs/a --reducers 2");
    let output = folder.path().join("outputs/a");
    assert_eq!(look(&output), Ok(()));
    fs::write(output.join("part-00001"), "x").unwrap();
    assert!(look(&output).unwrap_err().contains("part-00001 has 1 bytes"));
    fs::remove_file(output.join("_SUCCESS")).unwrap();
    assert!(look(&output).unwrap_err().contains("_SUCCESS: No such file"));
}
