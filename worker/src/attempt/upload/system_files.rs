//! Finds the output files of a task in a node's own operating system.
//!
//! Only the node's root is the same inside and outside. Any other path would name a file of the
//! machine, so it fails the upload, and the worker does not look there.

use super::{OutputMatches, PlannedUpload, SearchScope, UploadContext, blob_name};
use crate::disk::safe_open::open_beneath;
use crate::system::{AZURE_ROOT, path_inside, path_outside};
use lote_shared::file_pattern::SearchProblem;
use lote_types::model::OutputFile;
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

/// `text` is the file's pattern, with its variables expanded.
pub(super) fn find_matches(
    file: &OutputFile,
    text: &str,
    context: &UploadContext,
    scope: SearchScope,
) -> OutputMatches {
    let root = &context.node_root;
    let inside = |path: PathBuf| path_inside(root, &path).unwrap_or(path);

    let mut pattern = scope.parse(text, &inside(context.directories.working()));
    let Some(base) = path_outside(root, &pattern.base) else {
        return OutputMatches { obstacles: vec![out_of_reach(pattern.base)], ..Default::default() };
    };
    pattern.base = base;

    let leads_outside = |path: &Path| {
        open(root, path, OFlags::PATH).is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
    };
    let found = pattern.find_within(&leads_outside);

    let mut matches = OutputMatches { obstacles: found.obstacles, ..OutputMatches::default() };
    for found in found.matches {
        if leads_outside(&found.path) {
            matches.obstacles.push(out_of_reach(inside(found.path)));
        } else {
            let blob = blob_name(&file.destination.path, pattern.has_wildcard(), &found);
            matches.items.push(PlannedUpload { file: found.path, blob });
        }
    }
    matches
}

pub(super) fn open(node_root: &Path, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let relative = path.strip_prefix(node_root).map_err(|_| ErrorKind::CrossesDevices)?;
    Ok(open_beneath(File::open(node_root)?.as_fd(), relative, flags)?)
}

fn out_of_reach(path: PathBuf) -> SearchProblem {
    let why = format!(
        "a node with an operating system of its own uploads only files below {AZURE_ROOT}, and \
         follows no absolute symbolic link; copy the file to the task's directory"
    );
    SearchProblem { path, why }
}
