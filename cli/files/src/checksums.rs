//! Compares local files with stored ones, and reads only those that have changed. Blocks.

use crate::snapshot::hash_cache::HashCache;
use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use lote_client::BlobFingerprint;
use lote_types::content::Md5Hasher;
use std::fs::{File, Metadata};
use std::path::{Path, PathBuf};

/// Small files that travel together share the syncs of the cluster's log.
pub const CONCURRENT_TRANSFERS_MAX: usize = 32;

pub struct Checksums {
    cache: HashCache<(u64, [u8; 16])>,
    /// The folder at which relative paths begin. It is empty for the current one.
    base: PathBuf,
}

impl Checksums {
    /// Opens the cache for one kind of files of a stage that is made in the current folder.
    pub fn open(job: &str, kind: &str) -> std::io::Result<Checksums> {
        let checksums = Checksums::open_in(&std::env::current_dir()?, job, kind);
        Ok(Checksums { base: PathBuf::new(), ..checksums })
    }

    /// Like [`Checksums::open`], for a stage that was made in `folder`.
    pub fn open_in(folder: &Path, job: &str, kind: &str) -> Checksums {
        // A cache is named by a path, and no real one has this character.
        let name = folder.join(format!("\0{kind}/{job}"));
        Checksums { cache: HashCache::open(&name), base: folder.to_owned() }
    }

    pub fn of(&mut self, path: &Path, metadata: &Metadata) -> anyhow::Result<BlobFingerprint> {
        let read =
            || fingerprint_file(&self.base.join(path)).map(|content| (content.length, content.md5));
        let (length, md5) = self.cache.get_or_read(path, metadata, read)?;
        Ok(BlobFingerprint { length, md5 })
    }

    pub fn save(mut self) {
        self.cache.save();
    }
}

/// Shows how many of these bytes have been `done`, such as "uploaded".
pub fn progress_bar(bytes: u64, done: &'static str) -> anyhow::Result<ProgressBar> {
    let template = "{bar:40} {binary_bytes} of {binary_total_bytes} {msg}, {eta} left";
    Ok(ProgressBar::new(bytes)
        .with_style(ProgressStyle::with_template(template)?)
        .with_message(done))
}

pub fn fingerprint_file(path: &Path) -> anyhow::Result<BlobFingerprint> {
    let context = || format!("could not read {}", path.display());
    let mut hasher = Md5Hasher::default();
    let mut file = File::open(path).with_context(context)?;
    let length = std::io::copy(&mut file, &mut hasher).with_context(context)?;
    Ok(BlobFingerprint { length, md5: hasher.finish() })
}
