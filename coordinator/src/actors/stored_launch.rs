//! Prepares a task of a stored job for its worker. This happens at each launch, so that a retry or
//! a job that has waited is stamped with what it really reads.

use crate::stored_jobs::fingerprint::Fingerprinter;
use lote_types::model::file::FILES_PREFIX;
use lote_types::model::result_stamp::TaskStamp;
use lote_types::model::{ResourceSource, StoreRules};
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::is_folder;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Sets the task's stamp, and turns each input that is one file into a URL. `url` signs the URL of
/// a blob whose name is encoded.
pub(super) fn prepare(
    fingerprinter: &mut Fingerprinter<'_>,
    spec: &mut TaskSpec,
    url: impl Fn(&str, &str) -> String,
) {
    // Only a fingerprint shows that the job's owner may read all inputs.
    let fingerprint = match fingerprinter.fingerprint(spec) {
        Ok(fingerprint) => fingerprint.hash,
        Err(reason) => {
            spec.assignment.get_or_insert_default().store_rules = StoreRules::WithoutInputs(reason);
            spec.resource_files.clear();
            return;
        }
    };

    let job = fingerprinter.job().to_owned();
    let stamp = TaskStamp { job, value: spec.stored_value(), fingerprint };
    spec.assignment.get_or_insert_default().store_rules = StoreRules::Stamped(Box::new(stamp));

    for file in &mut spec.resource_files {
        if let ResourceSource::AutoStorage { container, prefix: name } = &file.source
            && is_checked_file(container, name)
        {
            let encode = |part| utf8_percent_encode(part, NON_ALPHANUMERIC).to_string();
            let encoded: Vec<String> = name.split('/').map(encode).collect();
            file.file_path = name.trim_start_matches('/').to_owned();
            file.source = ResourceSource::HttpUrl(url(container, &encoded.join("/")));
        }
    }
}

/// Fingerprints skip the containers of sent files, so those keep the usual check of rights.
fn is_checked_file(container: &str, name: &str) -> bool {
    !is_folder(name) && !container.starts_with(FILES_PREFIX)
}
