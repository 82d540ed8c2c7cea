//! Prepares the stored inputs of a task for its worker. This happens at each launch, so that a
//! retry or a stored job that has waited is stamped with what it really reads.

mod input_modes;

use crate::api::native::job_control::submission::input_and_store::prefix_of_input;
use crate::stored_jobs::StorageReader;
use crate::stored_jobs::fingerprint::{Fingerprinter, input_path};
use lote_core::state::Cluster;
use lote_types::model::files::result_stamp::{ListTarget, StampedInputs, TaskStamp};
use lote_types::model::{NodeKey, ResourceSource, StoreRules};
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::{InputPath, is_folder};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Sets the task's stamp, and turns each input that is one file into a URL. `url` signs the URL of
/// a blob whose name is encoded, and `check` may refuse the task once its inputs are hashed.
pub(super) fn prepare(
    fingerprinter: &mut Fingerprinter<'_>,
    spec: &mut TaskSpec,
    has_old_start: bool,
    check: impl Fn(&Fingerprinter<'_>, &TaskSpec) -> Result<(), String>,
    lists: Option<ListTarget>,
    url: impl Fn(&str, &str) -> String,
) {
    // Only a fingerprint shows that the job's owner may read all inputs.
    let fingerprint = fingerprinter.fingerprint(spec);
    let fingerprint = match fingerprint.and_then(|it| check(fingerprinter, spec).and(Ok(it))) {
        Ok(fingerprint) => fingerprint,
        Err(reason) => return refuse_inputs(spec, reason),
    };

    let job = fingerprinter.job().id.clone();
    let hash = if has_old_start { fingerprint.hash.with_old_start() } else { fingerprint.hash };
    let stamp = TaskStamp { job, value: spec.stored_value(), fingerprint: hash };
    let set_modes = |storage| input_modes::apply(storage, &mut spec.resource_files);
    let modes = fingerprinter.storage().map(set_modes).unwrap_or_default();

    let assignment = spec.assignment.get_or_insert_default();
    assignment.store_rules = StoreRules::Stamped(Box::new(stamp));
    let inputs = StampedInputs { lists: lists.map(Box::new), modes, ..fingerprint.inputs };
    assignment.stamped_inputs = Some(Box::new(inputs));

    // Fingerprints skip the containers of sent files, so those keep the usual check of rights.
    for file in &mut spec.resource_files {
        if let Some(input) = input_path(file).filter(|input| !is_folder(input.name)) {
            (file.source, file.file_path) = single_file(input, &url);
        }
    }
}

/// Lets the task fail before it runs.
fn refuse_inputs(spec: &mut TaskSpec, reason: String) {
    spec.assignment.get_or_insert_default().store_rules = StoreRules::WithoutInputs(reason);
    spec.resource_files.clear();
}

/// Makes the inputs of an ordinary job match whole parts of a path, because a worker knows only
/// prefixes. The task fails if one matches nothing. An input that the job's owner may not read
/// stays, and is refused later.
pub(super) fn narrow_inputs(
    storage: &StorageReader<'_>,
    spec: &mut TaskSpec,
    url: impl Fn(&str, &str) -> String,
) {
    for file in &mut spec.resource_files {
        let Some(input) = input_path(file) else { continue };
        let found = storage.engine.read(|cluster| {
            let container = storage.container(cluster, input.container)?;
            let has_longer_names = container.blobs_from(input.name.to_owned(), "").nth(1).is_some();
            let prefix = prefix_of_input(container, input.name);
            let is_empty =
                |prefix: &String| container.blobs_from(prefix.clone(), "").next().is_none();
            Some((prefix.as_ref().is_some_and(is_empty), prefix, has_longer_names))
        });

        match found {
            Some((true, ..)) => {
                let InputPath { container, name, .. } = input;
                let reason = format!(
                    "--input `{container}/{name}` matches no file; `lote storage ls {container}` \
                     lists the files"
                );
                return refuse_inputs(spec, reason);
            }
            Some((_, Some(prefix), _)) => {
                let container = input.container.to_owned();
                file.source = ResourceSource::AutoStorage { container, prefix };
            }
            Some((_, None, true)) => (file.source, file.file_path) = single_file(input, &url),
            Some((_, None, false)) | None => {}
        }
    }
}

/// The source and the destination of an input that is one file.
fn single_file(
    input: InputPath<'_>,
    url: impl Fn(&str, &str) -> String,
) -> (ResourceSource, String) {
    let encode = |part| utf8_percent_encode(part, NON_ALPHANUMERIC).to_string();
    let encoded: Vec<String> = input.name.split('/').map(encode).collect();
    (ResourceSource::HttpUrl(url(input.container, &encoded.join("/"))), input.destination())
}

/// Whether the task may use what a start task installed from other versions of the applications. A
/// task with several nodes may use any node of its pool.
pub(super) fn has_old_start(cluster: &Cluster, node: NodeKey, has_several_nodes: bool) -> bool {
    let in_pool = || cluster.node_with_old_start(cluster.pool(cluster.node(node)?.pool)?);
    cluster.has_old_start(node) || (has_several_nodes && in_pool().is_some())
}
