//! Emits many words with the same value. Unlike a loop around `emit`, this keeps the emitter's state in registers, and
//! checks once per batch which words can be read with a 16-byte load.

use super::load::load_within;
use super::{BATCH, Emitter, Pending};
use crate::app::{App, Emit, Stored};
use crate::combine::table::{Key, Slots};
use crate::format::chunk::Chunk;
use crate::format::words::{Batch, Class};
use crate::mem::hash::{INLINE, hash_short};
use crate::value::Value;

impl<A: App, M: Slots<Value = Stored<A>>, const ISA: u8> Emitter<'_, '_, '_, A, M, ISA> {
    /// Emits each maximal run of bytes in `class` as a key, all with the same value. For words, returns `true` if the
    /// chunk has proved to be UTF-8.
    #[inline(always)]
    pub(super) fn emit_runs(
        &mut self,
        chunk: &Chunk<'_>,
        class: Class<'_>,
        value: <A::Value as Value>::Ref<'_>,
    ) -> bool {
        let app_partitions = A::PARTITIONS && self.batches.mapper.has_own_parts;
        if A::Value::REFERS || app_partitions {
            chunk.runs(class, |run| self.emit(run, value));
            return false;
        }

        let mut is_utf8 = true;
        let rest = chunk.run_batches(
            class,
            #[inline(always)]
            |batch| {
                is_utf8 = batch.is_utf8;
                self.emit_batch(batch, value);
            },
        );
        if !rest.is_empty() {
            chunk.runs_of_each_record(rest, class, &mut |run| self.emit(run, value));
        }
        is_utf8 && rest.is_empty()
    }

    /// Emits a batch of words. Valid only for apps that partition by the stable hash, and whose stored values contain
    /// no pointers.
    #[inline(always)]
    fn emit_batch(&mut self, mut batch: Batch<'_, '_>, value: <A::Value as Value>::Ref<'_>) {
        let stored = A::Value::store(value, self.batches.stable, &mut self.batches.mapper.values);
        let mut loadable = batch.with_room(INLINE);
        while batch.len() > 0 {
            let seed = self.batches.seed;
            let room = &mut self.batches.mapper.waiting.short[self.batches.waiting..];
            let max_words = room.len().min(loadable);
            let mut emitted = 0;

            for (pending, word) in room[..max_words].iter_mut().zip(batch.iter()) {
                if word.len() > INLINE {
                    break;
                }
                // SAFETY: the word is among the first `loadable`, so 16 bytes are readable at its start.
                let words = unsafe { load_within(word) };
                let key = Key::short(words, word.len(), hash_short(words, seed));
                pending.write(Pending { key, value: stored });
                emitted += 1;
            }

            self.batches.waiting += emitted;
            if self.batches.waiting == BATCH {
                self.flush();
            } else if let Some(word) = batch.skip(emitted).iter().next() {
                // Slow path: the word is long, or near the end of the chunk.
                self.emit(word, value);
                emitted += 1;
            }

            batch = batch.skip(emitted);
            loadable = loadable.saturating_sub(emitted);
        }
    }
}
