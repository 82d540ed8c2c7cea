//! Writes a new file with holes in place of long runs of zeros, so that a sparse file stays small
//! on every disk.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

const BLOCK_BYTES: usize = 64 * 1024;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// A shorter hole would save no block of the disk.
const HOLE_BYTES_MIN: usize = 4_096;

#[derive(Debug)]
pub struct SparseWriter<'a>(pub &'a File);

fn is_hole(block: &[u8]) -> bool {
    block.len() >= HOLE_BYTES_MIN && *block == ZEROS[..block.len()]
}

impl Write for SparseWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let run_length = |wants_holes| {
            bytes
                .chunks(BLOCK_BYTES)
                .take_while(|block| is_hole(block) == wants_holes)
                .map(<[u8]>::len)
                .sum()
        };
        let hole: usize = run_length(true);
        if hole == 0 {
            return self.0.write(&bytes[..run_length(false)]);
        }

        let end = self.0.seek(SeekFrom::Current(hole as i64))?;
        self.0.set_len(end)?;
        Ok(hole)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn zeros_take_no_blocks_and_are_read_back() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes = [&b"a"[..], &vec![0; 4 << 20], b"b", &vec![0; (4 << 20) - 2]].concat();
        SparseWriter(file.as_file()).write_all(&bytes).unwrap();

        assert!(std::fs::read(file.path()).unwrap() == bytes);
        assert!(file.as_file().metadata().unwrap().blocks() * 512 < 1 << 20);
    }
}
