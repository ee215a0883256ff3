//! An identifier of this build of the program. Workers send it with each app that they offer, so that masters know
//! which workers run the same code.

use std::fs::File;
use std::io::{Read as _, Seek as _};

use object::elf::{ELF_NOTE_GNU, FileHeader64, NT_GNU_BUILD_ID};
use object::read::elf::{FileHeader as _, ProgramHeader as _};
use object::{Endianness, ReadCache, ReadRef};

use crate::cli::output::Failure;

/// The build ID that the linker derived from the program's content. Falls back to the file's length and checksum, which
/// is slower because the whole file is read.
pub(super) fn id() -> Result<String, Failure> {
    let read_id = || {
        let mut program = File::open(std::env::current_exe()?)?;
        if let Ok(Some(id)) = linker_build_id(&ReadCache::new(&mut program)) {
            return Ok(id);
        }

        program.rewind()?;
        let mut length = 0;
        let mut checksum = 0;
        let mut piece = vec![0; 1 << 20];

        loop {
            let count = program.read(&mut piece)?;
            if count == 0 {
                return Ok(format!("{length:08x}{checksum:08x}"));
            }
            length += count;
            checksum = crc32c::crc32c_append(checksum, &piece[..count]);
        }
    };
    read_id().map_err(|e| Failure::System("read this program's own file", e))
}

/// The first 8 bytes of the linker's build ID, in hexadecimal.
fn linker_build_id<'p>(program: impl ReadRef<'p>) -> object::read::Result<Option<String>> {
    let header = FileHeader64::<Endianness>::parse(program)?;
    let endian = header.endian()?;
    for part in header.program_headers(endian, program)? {
        let Some(mut notes) = part.notes(endian, program)? else { continue };
        while let Some(note) = notes.next()? {
            if note.name() == ELF_NOTE_GNU && note.n_type(endian) == NT_GNU_BUILD_ID {
                let id = note.desc();
                return Ok(Some(hex::encode(id.get(..8).unwrap_or(id))));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    /// Builds a minimal ELF file: a file header, a program header, and one note with this name.
    fn program(name: &[u8; 4]) -> Vec<u8> {
        let half = |n: u16| n.to_le_bytes().to_vec();
        let word = |n: u32| n.to_le_bytes().to_vec();
        let long = |n: u64| n.to_le_bytes().to_vec();
        let head =
            [b"\x7fELF\x02\x01\x01".to_vec(), vec![0; 9], half(2), half(62), word(1), long(0), long(64), long(0)];
        let sizes = [word(0), half(64), half(56), half(1), half(64), half(0), half(0)];
        let place = [word(4), word(4), long(120), long(0), long(0), long(36), long(36), long(4)];
        let note = [word(4), word(20), word(3), name.to_vec(), (0xa0..0xb4).collect()];
        [head.concat(), sizes.concat(), place.concat(), note.concat()].concat()
    }

    #[test]
    fn the_build_id_of_the_linker_is_found() {
        assert_eq!(super::linker_build_id(&program(b"GNU\0")[..]).unwrap().as_deref(), Some("a0a1a2a3a4a5a6a7"));
        assert_eq!(super::linker_build_id(&program(b"ABC\0")[..]).unwrap(), None);
        assert!(super::linker_build_id(&b"#!/bin/sh"[..]).is_err());
    }

    #[test]
    fn the_build_id_is_stable() {
        let id = super::id().unwrap();
        assert!(id.len() >= 16 && id == super::id().unwrap(), "{id}");
    }
}
