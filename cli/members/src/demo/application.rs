//! The demo's application package: a zip file with the scripts that its tasks run.

use rand::RngCore;
use std::io::{Cursor, Write};
use zip::CompressionMethod;
use zip::write::{SimpleFileOptions, ZipWriter};

const SCRIPTS: [(&str, &str); 2] =
    [("count.sh", include_str!("count.sh")), ("merge.sh", include_str!("merge.sh"))];

/// Workers share only large files, so random bytes stand in for a real application's libraries.
const PADDING_BYTES: usize = 4 * 1024 * 1024;
const _: () = assert!(PADDING_BYTES as u64 >= lote_types::protocol::swarm::SWARM_BYTES_MIN);

pub fn package() -> anyhow::Result<Vec<u8>> {
    let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, script) in SCRIPTS {
        zip.start_file(name, options)?;
        zip.write_all(script.as_bytes())?;
    }

    let mut padding = vec![0; PADDING_BYTES];
    rand::rng().fill_bytes(&mut padding);
    zip.start_file("padding", options)?;
    zip.write_all(&padding)?;

    Ok(zip.finish()?.into_inner())
}
