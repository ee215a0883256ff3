//! Lets several threads run the mapper on the same compressed file, for jobs in which the order of records does not
//! matter.
//!
//! Only one thread can decompress a file at a time, so threads take turns: each decompresses the next chunk, and maps
//! it while another decompresses. In contrast, the module `stream` maps each stream on a single thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use super::stream::Cutter;
use super::{Loader, Sources, Visit};
use crate::error::Error;
use crate::input::decode::{Chunks, Stream};
use crate::sync::lock;
use crate::value::Stable;

/// The shared state of a file that threads read in turns.
#[derive(Default)]
pub(super) struct Turns {
    state: Mutex<State>,
    /// Each thread holds a read lock while it maps a chunk. Taking the write lock waits for all of them to finish.
    mapping: RwLock<()>,
    /// Whether the mapper has failed on any chunk.
    is_stopped: AtomicBool,
}

#[derive(Default)]
enum State {
    #[default]
    Unopened,
    Open(Box<(Stream<'static>, Cutter, Chunks)>),
    Ended,
}

impl Sources {
    /// Passes chunks of a file to `visit` until none is left. Returns their total size in bytes.
    pub(super) fn load_in_turns(
        &self,
        input_id: u32,
        turns: &Turns,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let mut bytes = 0;
        loop {
            let mut map_result = Ok(());
            let turn = self.take_turn(input_id, turns, &mut loader.buffer, &mut |loaded| {
                map_result = visit(loaded);
                turns.is_stopped.fetch_or(map_result.is_err(), Ordering::Relaxed);
                Ok(())
            });
            map_result?;
            match turn {
                Ok(0) => return Ok(bytes),
                Ok(len) => bytes += len as u64,
                Err(error) => {
                    // An error in an earlier chunk takes precedence, so wait for the maps that are still running.
                    drop(turns.mapping.write());
                    if turns.is_stopped.load(Ordering::Relaxed) {
                        return Ok(bytes);
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Reads and checks the next chunk, then unlocks the file for the next thread and calls `visit`. Returns the
    /// chunk's length, or 0 if there is none.
    fn take_turn(
        &self,
        input_id: u32,
        turns: &Turns,
        buffer: &mut Vec<u8>,
        visit: &mut Visit<'_>,
    ) -> Result<usize, Error> {
        let reading = &self.reading;
        let named = self.named(input_id);
        let mut state = lock(&turns.state);

        // Mark the file as ended. It is set back to open only if a chunk is passed to `visit`.
        let mut open = match std::mem::replace(&mut *state, State::Ended) {
            State::Unopened => Box::new((self.open_file(input_id)?, Cutter::new(reading), Chunks::new(reading))),
            State::Open(open) if !turns.is_stopped.load(Ordering::Relaxed) => open,
            _ => return Ok(0),
        };
        let (stream, cutter, chunks) = &mut *open;
        let len = cutter.next(stream, buffer, &self.names[input_id as usize])?;
        if len == 0 {
            chunks.finish(reading, input_id);
            return Ok(0);
        }

        let (offset, start) = chunks.advance(reading, &buffer[..len]);
        let mut turn = Some((state, open));
        reading.visit_records(named, &buffer[..len], offset, Stable::NONE, &start, &mut |loaded| {
            let _mapping = turns.mapping.read().unwrap_or_else(PoisonError::into_inner);
            if let Some((mut state, open)) = turn.take() {
                *state = State::Open(open);
            }
            visit(loaded)
        })?;
        Ok(len)
    }
}
