//! Finds the results among the files whose writers the keeper has stopped.

use super::{UploadContext, find_all};
use lote_keeper::leftovers::StoppedWork;
use lote_types::model::{FailureInfo, OutputFile, StoreRules};
use std::collections::BTreeSet;
use std::fs::canonicalize;
use std::io;

/// Blocks.
pub(in crate::attempt) fn first_among_results(
    stopped: Vec<StoppedWork>,
    files: &[OutputFile],
    context: &UploadContext,
    rules: &StoreRules,
) -> Result<Option<StoppedWork>, FailureInfo> {
    let search = || -> io::Result<_> {
        let matches = find_all(files, context, rules)?;
        context.as_task(|| {
            // A result may be a link to the file that was written.
            let results = matches.iter().flat_map(|found| &found.items);
            let results: BTreeSet<_> = results.flat_map(|item| canonicalize(&item.file)).collect();
            let is_result = |work: &StoppedWork| {
                work.path.iter().flat_map(canonicalize).any(|path| results.contains(&path))
            };
            Ok(stopped.into_iter().find(is_result))
        })
    };

    search().map_err(|error| {
        let message = format!("nothing was stored: the search for the results failed: {error}");
        FailureInfo::server("FileUploadMiscError", message)
    })
}
