//! Deletes files and folders of a container, after a confirmation page that counts them.

use super::storage::list_batch;
use crate::button_actions::{ActionOutcome, SubmittedForm};
use crate::layout::{FormAction, HtmlPage, button, not_found_page};
use crate::page_url::{PageUrl, link};
use crate::{PageRequest, format};
use futures::{StreamExt, stream};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::auth::rights::{ResourceRef, Right, refusal_message};
use lote_core::state::Action;
use lote_core::state::blobs::BlobAction;
use lote_types::format::size;
use lote_types::spec::stored_job::is_folder;
use maud::html;

const CONCURRENT_DELETES_MAX: usize = 64;

/// Asks the user to confirm the deletion of the file or folder in the address.
pub async fn page(request: &PageRequest, address: &PageUrl, container: &str) -> HtmlPage {
    let name = address.get("name");

    let mut files = 0;
    let mut bytes = 0;
    let mut marker = String::new();
    loop {
        // A listing fails only if the container does not exist.
        let Ok((found, next)) = list_batch(request, container, name, &marker) else {
            return not_found_page();
        };
        let matching = found.iter().filter(|(found, _)| is_folder(name) || found == name);
        matching.for_each(|(_, length)| (files, bytes) = (files + 1, bytes + length));

        match next {
            Some(next) if is_folder(name) => marker = next,
            _ => break,
        }
        tokio::task::yield_now().await;
    }

    if files == 0 && !name.is_empty() {
        return not_found_page();
    }

    let description = match name {
        "" => format!("the container {container} with {}", format_file_count(files)),
        folder if is_folder(folder) => format!("{} below {folder}", format_file_count(files)),
        file => format!("the file {file}"),
    };

    let names = [("container", container), ("name", name)];
    let back_url = address.with(&[("delete", ""), ("name", "")]);
    let html = html! {
        h1 { "Delete " (description) "?" }
        p { (size(bytes)) ". This cannot be undone." }
        div.head {
            (button(
                request,
                "Delete",
                &FormAction { kind: "blobs-delete", targets: &names, confirmation: None },
            ))
            a.button href=(back_url) { "Keep" }
        }
    };
    HtmlPage::new("Delete files", vec![("delete", html)])
}

fn format_file_count(files: u64) -> String {
    format::counted(files, "file")
}

pub async fn delete_files(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let container = form.get("container");
    let name = form.get("name");
    if !request.has_container_right(Right::Change, container) {
        let principal =
            request.console.api.engine.read(|cluster| request.visitor.caller.who(cluster));
        let reason =
            refusal_message(&principal, Right::Change, ResourceRef::Container(container), None);
        return Err(Error::new(Code::InsufficientAccountPermissions).because(reason));
    }

    let account = request.visitor.caller.account;
    let propose =
        |action| request.console.api.engine.propose(account, Action::Blob(Box::new(action)));
    let storage_url = link(&["storage"]);

    if name.is_empty() {
        let delete = BlobAction::ContainerDelete {
            name: container.to_owned(),
            condition: Default::default(),
        };
        propose(delete).await??;
        return ActionOutcome::redirect("The container has been deleted.", storage_url);
    }

    let mut deleted = 0;
    let mut marker = String::new();
    loop {
        let (found, next) = list_batch(request, container, name, &marker)?;
        let matching = found
            .into_iter()
            .map(|(found, _)| found)
            .filter(|found| is_folder(name) || found == name);

        let deletions = stream::iter(matching).map(|blob| {
            let condition = Default::default();
            propose(BlobAction::Delete { container: container.to_owned(), blob, condition })
        });
        let mut deletions = deletions.buffer_unordered(CONCURRENT_DELETES_MAX);
        while let Some(reply) = deletions.next().await {
            reply??;
            deleted += 1;
        }

        match next {
            Some(next) if is_folder(name) => marker = next,
            _ => break,
        }
    }

    // Redirect to the parent folder.
    let parent = name
        .trim_end_matches('/')
        .rsplit_once('/')
        .map_or(String::new(), |(parent, _)| format!("{parent}/"));
    let query = [("container", container), ("below", &*parent)];
    ActionOutcome::redirect(
        &format!("{} deleted.", format_file_count(deleted)),
        PageUrl::from_segments(&["storage"]).with(&query),
    )
}
