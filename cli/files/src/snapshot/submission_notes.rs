//! Tells the submitter why a job takes a snapshot, and which results the snapshot lacks. Pure.

use super::placement::{JobRequirements, lacks_folder};
use super::upload_report::UploadReport;
use super::{abbreviated_list, display_path, host_names};
use lote_api::file_storage::submitter_folder::{FolderProbeResults, UnseenJob};
use lote_terminal::output::plain;

/// The note about an uploaded snapshot.
pub fn snapshot_note(
    folder: &str,
    needs: &JobRequirements,
    probe: &FolderProbeResults,
    report: &UploadReport,
) -> String {
    let folder = display_path(folder);
    let subject = if probe.hosts.iter().any(lacks_folder) {
        format!("{folder} is not on {}, so it", host_names(&probe.hosts, lacks_folder))
    } else if needs.needs_new_machine(probe) {
        format!("no machine can run the job yet, so {folder}")
    } else {
        folder
    };

    let missing_results = if probe.unseen.is_empty() {
        String::new()
    } else {
        format!(" without the results of {}", labels(&probe.unseen))
    };

    let mut note = report.note(&format!("{subject} is copied{missing_results}"));
    if !probe.unseen.is_empty() {
        note.push_str("\nlote: those results are not in the folder yet; --after waits for them");
    }
    if needs.fits_only_own_machine(probe) {
        note.push_str(
            "\nlote: only this machine can run the job; `--bring never` or LOTE_BRING=never runs \
             the job directly in your folder instead of a copy",
        );
    }
    note
}

/// The warning for a job that will not get the results of a job that it depends on.
pub fn dependency_warning(unseen: &[UnseenJob]) -> Option<String> {
    let dependencies = labels(unseen.iter().filter(|job| job.is_dependency));
    if dependencies.is_empty() {
        return None;
    }

    Some(format!(
        "the job will not see the results of {dependencies}, because results are passed on only \
         between snapshots of the same folder; submit both jobs from the same folder with `--bring \
         always` or LOTE_BRING=always"
    ))
}

fn labels<'a>(jobs: impl IntoIterator<Item = &'a UnseenJob>) -> String {
    abbreviated_list(jobs.into_iter().map(|job| plain(&job.label.to_string()).to_string()))
}
