//! Deletes files and folders of a container, after a confirmation page that counts them.

use super::actions::{Form, Said};
use super::address::{Address, link};
use super::layout::{FormAction, Page, button};
use super::{PageRequest, words};
use futures::{StreamExt, stream};
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::auth::rights::{Right, Thing, refusal};
use lote_core::state::Action;
use lote_core::state::blobs::{BlobAction, Item};
use lote_types::words::size;
use maud::html;

/// Number of files listed per batch.
const PAGE: usize = 1_000;
const AT_ONCE: usize = 64;

/// Lists one batch of the files with `prefix`, starting at `marker` inclusive. Also returns the
/// next batch's marker.
fn some(
    ask: &PageRequest,
    container: &str,
    prefix: &str,
    marker: &str,
) -> (Vec<(String, u64)>, Option<String>) {
    ask.console.api.engine.read(|cluster| {
        let account = ask.visitor.caller.account;
        let Ok(page) = cluster.blobs().list_blobs(account, container, prefix, None, marker, PAGE)
        else {
            return (Vec::new(), None);
        };

        let blob = |item: Item| match item {
            Item::Blob(name, blob) => Some((name.to_owned(), blob.content.length)),
            Item::Prefix(_) => None,
        };
        (page.items.into_iter().filter_map(blob).collect(), page.next)
    })
}

/// A folder's name ends in a slash, and the empty name means the whole container. All other names
/// are files.
fn is_folder(name: &str) -> bool {
    name.is_empty() || name.ends_with('/')
}

/// Asks the user to confirm the deletion of the file or folder in the address.
pub async fn page(ask: &PageRequest, address: &Address, container: &str) -> Page {
    let name = address.get("name");

    let mut files = 0;
    let mut bytes = 0;
    let mut marker = String::new();
    loop {
        let (found, next) = some(ask, container, name, &marker);
        let meant = found.iter().filter(|(found, _)| is_folder(name) || found == name);
        meant.for_each(|(_, length)| (files, bytes) = (files + 1, bytes + length));

        match next {
            Some(next) if is_folder(name) => marker = next,
            _ => break,
        }
        tokio::task::yield_now().await;
    }

    let what = match name {
        "" => format!("the container {container} with {}", counted(files)),
        folder if is_folder(folder) => format!("{} below {folder}", counted(files)),
        file => format!("the file {file}"),
    };

    let names = [("container", container), ("name", name)];
    let back = address.with(&[("delete", ""), ("name", "")]);
    let html = html! {
        h1 { "Delete " (what) "?" }
        p { (size(bytes)) ". This cannot be undone." }
        div.head {
            (button(ask, "Delete", &FormAction { what: "blobs-delete", names: &names, asks: None }))
            a.button href=(back) { "Keep" }
        }
    };
    Page::new("Delete files", vec![("delete", html)])
}

fn counted(files: u64) -> String {
    words::counted(files, "file")
}

pub async fn carry_out(ask: &PageRequest, form: &Form) -> Result<Said, Error> {
    let container = form.get("container");
    let name = form.get("name");
    if !ask.has_container(Right::Change, container) {
        let who = ask.console.api.engine.read(|cluster| ask.visitor.caller.who(cluster));
        let why = refusal(&who, Right::Change, Thing::Container(container), None);
        return Err(Error::new(Code::InsufficientAccountPermissions).because(why));
    }

    let account = ask.visitor.caller.account;
    let propose = |action| ask.console.api.engine.propose(account, Action::Blob(Box::new(action)));
    let storage = link(&["storage"]);

    if name.is_empty() {
        let delete = BlobAction::ContainerDelete {
            name: container.to_owned(),
            condition: Default::default(),
        };
        propose(delete).await??;
        return Said::away("The container is deleted.", storage);
    }

    let mut deleted = 0;
    let mut marker = String::new();
    loop {
        let (found, next) = some(ask, container, name, &marker);
        let meant = found
            .into_iter()
            .map(|(found, _)| found)
            .filter(|found| is_folder(name) || found == name);

        let deleting = stream::iter(meant).map(|blob| {
            let condition = Default::default();
            propose(BlobAction::Delete { container: container.to_owned(), blob, condition })
        });
        let mut deleting = deleting.buffer_unordered(AT_ONCE);
        while let Some(reply) = deleting.next().await {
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
    Said::away(&format!("{} deleted.", counted(deleted)), Address::at(&["storage"]).with(&query))
}
