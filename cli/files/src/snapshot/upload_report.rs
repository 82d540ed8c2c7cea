//! Summarises a snapshot's upload for the user. Pure.

use super::display_path;
use lote_types::format;
use std::path::PathBuf;

#[derive(Debug, Default)]
pub struct UploadReport {
    pub bytes: u64,
    /// The part of `bytes` that the cluster did not have yet.
    pub new_bytes: u64,
    pub other_folders: Vec<OtherFolder>,
    pub outward_links: Option<OutwardLinks>,
}

/// A folder that is sent in addition to the project's.
#[derive(Debug)]
pub struct OtherFolder {
    pub path: PathBuf,
    /// Why the job needs it, such as `environment` or `--with`.
    pub reason: String,
    /// Whether it is a base Python whose unused packages are left out.
    pub lacks_own_packages: bool,
}

/// The symbolic links that lead out of the snapshot.
#[derive(Debug)]
pub struct OutwardLinks {
    pub names: String,
    pub advice: String,
}

impl UploadReport {
    /// The note for the user. It begins with `headline`, such as `~/work is copied`, and may have
    /// several lines.
    pub fn note(&self, headline: &str) -> String {
        let new_bytes = match self.new_bytes {
            0 => "nothing".to_owned(),
            new_bytes if new_bytes >= self.bytes => "all".to_owned(),
            new_bytes => format::size(new_bytes),
        };
        let bytes = format::size(self.bytes);
        let scope = if self.other_folders.is_empty() { "" } else { " with the folders below" };
        let mut lines = vec![format!("{headline} ({bytes}{scope}, {new_bytes} new)")];

        if !self.other_folders.is_empty() {
            let folders: Vec<_> = self.other_folders.iter().map(OtherFolder::label).collect();
            lines.push(format!("also copied: {}", folders.join(", ")));
        }
        if let Some(OutwardLinks { names, advice }) = &self.outward_links {
            lines.push(format!(
                "results that are written through these symbolic links will not be copied back, \
                 because the links point outside the folder: {names}; {advice}"
            ));
        }
        lines.join("\nlote: ")
    }
}

impl OtherFolder {
    fn label(&self) -> String {
        let remark = if self.lacks_own_packages { ", without its own packages" } else { "" };
        format!("{} ({}{remark})", display_path(&self.path), self.reason)
    }
}
