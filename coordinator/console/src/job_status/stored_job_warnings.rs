//! The warnings of `lote show` about a stored job, on the job's page and above its results.

use crate::PageRequest;
use crate::format::{error_text, sentence, warning};
use lote_api::file_storage::job_files::JobFiles;
use lote_coordinator::api::native::file_storage::job_files;
use lote_types::model::JobKey;
use maud::{Markup, html};

pub async fn render(request: &PageRequest, job: JobKey, id: &str) -> Markup {
    let console = &request.console;
    let caller = &request.visitor.caller;
    let files = &console.blobs.storage;
    let render = async {
        match job_files::find_with_stages(&console.api, files, caller, id.to_owned()).await {
            Ok(files) => render_files(&files, id),
            Err(error) => {
                warning(&format!("The job's results could not be checked. {}", error_text(&error)))
            }
        }
    };
    console.stored_job_warnings.get_or_render(request, job, render).await
}

fn render_files(files: &JobFiles, job: &str) -> Markup {
    let results = files.results.iter();
    let leftovers = results.flat_map(|own| [own.orphaned_message(job), own.outdated_message(job)]);
    html! {
        @for text in leftovers.flatten() { (warning(&text)) }
        @for text in &files.warnings { (warning(text)) }
        @for text in &files.notes { p.note { (sentence(text)) } }
        @for program in files.local_programs.keys() {
            p.note {
                "The console cannot check whether " code { (program) } " has changed. If it has, \
                 repeat the job's command in a terminal, instead of retrying or resuming it here."
            }
        }
    }
}
