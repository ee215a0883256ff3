//! The frames of rows and batches for an interpreter.

use gristmill_engine::error::{Advice, Message};
use gristmill_engine::row::Batch;

use crate::python::codec::columns;
use crate::python::codec::pickle::Pickler;
use crate::python::frame::{Down, HEAD};

/// Appends a frame of rows, whose payload is written by `content`. `len` is the number of input bytes that the frame
/// accounts for, by default the frame's own size.
pub(crate) fn frame<T>(
    kind: Down,
    len: Option<usize>,
    offsets: &[u32],
    out: &mut Vec<u8>,
    content: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    let start = out.len();
    // The zeros are placeholders for the length of the payload and the length of the input.
    out.extend_from_slice(&[0, 0, 0, 0, kind as u8, 0, 0, 0, 0]);
    out.extend_from_slice(&(offsets.len() as u32).to_le_bytes());
    out.extend(offsets.iter().flat_map(|offset| offset.to_le_bytes()));

    let result = content(out);

    let frame_len = out.len() - start;
    let payload_len = frame_len as u32 - HEAD as u32;
    let input_len = len.unwrap_or(frame_len) as u32;
    out[start..][..4].copy_from_slice(&payload_len.to_le_bytes());
    out[start + HEAD..][..4].copy_from_slice(&input_len.to_le_bytes());
    result
}

/// Appends a frame with the rows of a batch.
pub(crate) fn of_batch(batch: &Batch, as_arrow: bool, out: &mut Vec<u8>) -> Result<(), Message> {
    let kind = if as_arrow { Down::Batch } else { Down::Columns };
    frame(kind, None, &[], out, |out| content(batch, as_arrow, out))
}

/// Like [`of_batch`], without the frame.
pub(super) fn content(batch: &Batch, as_arrow: bool, out: &mut Vec<u8>) -> Result<(), Message> {
    if as_arrow { Ok(batch.write_arrow(out)?) } else { columns::write(batch, out) }
}

/// Pickles each row of a batch as a separate list, so that any subset of the rows can be passed to [`frame_of_rows`].
pub(crate) fn pickle_each_row(batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
    for row in batch.rows() {
        let mut list = Pickler::new(out);
        list.value(&row?).map_err(|e| Message::advised(e, Advice::LeaveItsColumnOut))?;
        list.finish();
    }
    Ok(())
}

/// The frame with these pickled lists of rows.
pub(crate) fn frame_of_rows(lists: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame(Down::Rows, None, &[], &mut out, |out| out.extend_from_slice(lists));
    out
}
