//! Inverted index: maps each word to the documents that contain it (OSDI 2004, section 2.3). Values are document ids;
//! adjacent duplicates are combined.

use super::Words;
use super::text::put_name;
use crate::app::{App, Chunk, Emit, Output, Shuffle, Values};
use crate::row::Value as Cell;

/// List the documents in which each word occurs
///
/// A document is an input file. Prints word, TAB, and the names of its documents in order, separated by commas; commas,
/// percent signs and control characters in names are written as %XX.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Index {
    /// Print numbers instead of names of documents; the file _documents in the output lists the name of each number, so
    /// the output must be a folder (-o)
    #[arg(long)]
    pub ids: bool,
    /// What a word is
    #[command(flatten)]
    pub words: Words,
}

impl App for Index {
    type Value = u32;
    const SHUFFLE: Shuffle = Shuffle::Group;

    #[inline]
    fn map<E: Emit<u32>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        self.words.emit(chunk, chunk.input(), out);
    }

    #[inline]
    fn combine(&self, last: &mut u32, document: u32) -> bool {
        *last == document
    }

    fn columns(&self) -> &'static [&'static str] {
        &["word", "documents"]
    }

    fn reduce<V: Values<u32>>(&self, word: &[u8], documents: &mut V, out: &mut Output<'_>) {
        if out.wants_rows() {
            let mut ids: Vec<_> = documents.iter().collect();
            ids.dedup();
            let name_of = |document| Cell::text(out.input_name(document).as_bytes());
            let names = ids.into_iter().map(name_of).collect();
            return out.row([Cell::text(word), Cell::List(names)]);
        }

        out.put(word);
        let mut separator = b"\t";
        let mut last = None;
        for document in documents.iter() {
            if last == Some(document) {
                continue;
            }
            last = Some(document);

            out.put(separator);
            separator = b",";
            if self.ids {
                out.number(u64::from(document));
            } else {
                put_name(out.input_name(document).as_bytes(), |text| out.put(text));
            }
        }

        out.put(b"\n");
        out.end();
    }

    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        if !self.ids {
            return Vec::new();
        }

        let mut lines = Vec::new();
        for (id, name) in inputs.iter().enumerate() {
            lines.extend_from_slice(format!("{id}\t").as_bytes());
            put_name(name.as_bytes(), |text| lines.extend_from_slice(text));
            lines.push(b'\n');
        }
        vec![("_documents".into(), lines)]
    }
}
