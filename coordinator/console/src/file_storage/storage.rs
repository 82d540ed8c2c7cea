//! The storage page: containers, their blobs, and whether all copies exist.

use super::results::{ResultFile, ResultLocation, preview, stored_folder_zip};
use crate::file_storage::delete_files;
use crate::format::{counted, error_text, sentence, state, timestamp, warning};
use crate::layout::{FormAction, HtmlPage, button, form, unseen_heading};
use crate::page_url::{PageUrl, encode, encode_path, link};
use crate::{PageRequest, ROOT};
use lote_api::file_storage::storage::{CoordinatorStorage, StorageStatus};
use lote_coordinator::api::blob::reserved_containers;
use lote_coordinator::api::native::file_storage::chunk_status::{
    CoordinatorStores, storage_status,
};
use lote_coordinator::api::native::file_storage::provenance;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::chunks::container_rights;
use lote_core::state::Refusal;
use lote_core::state::blobs::{BlobContainer, BlobListEntry, COPIES_MAX};
use lote_types::format::size;
use lote_types::model::Timestamp;
use maud::{Markup, html};

const PAGE_SIZE: usize = 500;
/// Number of files listed per batch.
const BATCH_SIZE: usize = 1_000;

type FileWithLength = (String, u64);

/// Lists one batch of the files with `prefix`, starting at `marker` inclusive. Also returns the
/// next batch's marker.
pub fn list_batch(
    request: &PageRequest,
    container: &str,
    prefix: &str,
    marker: &str,
) -> Result<(Vec<FileWithLength>, Option<String>), Refusal> {
    request.console.api.engine.read(|cluster| {
        let account = request.visitor.caller.account;
        let page =
            cluster.blobs().list_blobs(account, container, prefix, None, marker, BATCH_SIZE)?;

        let name_and_length = |item: BlobListEntry| match item {
            BlobListEntry::Blob(name, blob) => Some((name.to_owned(), blob.content.length)),
            BlobListEntry::Prefix(_) => None,
        };
        Ok((page.items.into_iter().filter_map(name_and_length).collect(), page.next))
    })
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    match address.get("container") {
        "" => {
            let copies =
                match request.app_data::<CoordinatorStores>().filter(|_| request.is_operator()) {
                    Some(stores) => render_copies(
                        request,
                        &storage_status(&stores, request.visitor.caller.account).await,
                    ),
                    None => html! {},
                };
            HtmlPage::new(
                "Storage",
                vec![("containers", render_containers(request, address)), ("kept", copies)],
            )
        }
        container if !may_open(request, container) => {
            let text = html! {
                h1 { (container) }
                p { "There is no such container, or it belongs to another user." }
            };
            HtmlPage::new(container, vec![("closed", text)])
        }
        container if !address.get("delete").is_empty() && request.visitor.may_act => {
            delete_files::page(request, address, container).await
        }
        container if address.get("blob").is_empty() => {
            let upload = render_upload_form(request, container, address.get("below"));
            HtmlPage::new(
                container,
                vec![("blobs", render_blobs(request, address, container)), ("upload", upload)],
            )
        }
        container => HtmlPage::new(
            address.get("blob"),
            vec![("blob", render_blob(request, address, container).await)],
        ),
    }
}

fn may_open(request: &PageRequest, container: &str) -> bool {
    let account = request.visitor.caller.account;
    let engine = &request.console.api.engine;
    request.has_container_right(Right::Read, container)
        && engine.read(|cluster| cluster.blobs().container(account, container).is_ok())
}

fn next_page_link(address: &PageUrl, next: Option<&String>) -> Markup {
    html! {
        @if let Some(next) = next {
            nav.pages aria-label="More" {
                a rel="next" href=(address.with(&[("after", next)])) { "after" }
            }
        }
    }
}

fn render_containers(request: &PageRequest, address: &PageUrl) -> Markup {
    let person = request.visitor.caller.person.as_ref();
    let may_read = |container: &BlobContainer| {
        person.is_none_or(|person| container_rights::allows(container, Right::Read, person))
    };

    let table = request.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_containers(
            request.visitor.caller.account,
            "",
            address.get("after"),
            PAGE_SIZE,
        );
        let readable = page.items.iter().copied().filter(|container| may_read(container));
        let (internal, own): (Vec<_>, Vec<_>) =
            readable.partition(|container| reserved_containers::is_internal(&container.name));

        html! {
            @if !own.is_empty() { (container_table(address, &own)) }
            @else if page.next.is_none() { p { "No containers." } }
            @if !internal.is_empty() {
                details.internal {
                    summary { "Lote's own containers, for packages, snapshots and sent files" }
                    (container_table(address, &internal))
                }
            }
            (next_page_link(address, page.next.as_ref()))
        }
    });

    html! {
        h1 { "Storage" }
        (table)
        (form(
            request,
            &FormAction { kind: "container-make", targets: &[], confirmation: None },
            &html! {
                label { "New container " input name="name" required; }
                button { "Create" }
            }
        ))
    }
}

fn container_table(address: &PageUrl, containers: &[&BlobContainer]) -> Markup {
    html! {
        table {
            thead { tr { th { "Container" } th { "Changed" } (unseen_heading("Actions")) } }
            tbody {
                @for container in containers {
                    @let url = address.with(&[("container", &container.name), ("after", "")]);
                    tr {
                        th scope="row" { a href=(url) { (container.name) } }
                        td { (timestamp(container.version.modified)) }
                        td { (folder_download_link(&container.name, "")) }
                    }
                }
            }
        }
    }
}

fn folder_download_link(container: &str, folder: &str) -> Markup {
    let name = if folder.is_empty() { container } else { folder };
    html! {
        a href=(stored_folder_zip::url(container, folder))
            aria-label=(format!("Download {name} as a zip"))
        {
            "Download as a zip"
        }
    }
}

fn render_blobs(request: &PageRequest, address: &PageUrl, container: &str) -> Markup {
    let prefix = address.get("below");
    let after = address.get("after");
    let table = request.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_blobs(
            request.visitor.caller.account,
            container,
            prefix,
            Some("/"),
            after,
            PAGE_SIZE,
        );
        page.ok().map(|page| {
            html! {
                @if page.items.is_empty() { p { "Nothing here." } }
                @else { (render_rows(request, address, container, prefix, &page.items)) }
                (next_page_link(address, page.next.as_ref()))
            }
        })
    });

    html! {
        h1 {
            a href=(link(&["storage"])) { "Storage" }
            " › "
            a href=(address.with(&[("below", ""), ("after", "")])) { (container) }
        }
        @if !prefix.is_empty() { p.note { "Folder " (prefix) } }
        @else if request.visitor.may_act && table.is_some() {
            p {
                a.danger href=(address.with(&[("delete", "ask"), ("after", "")])) {
                    "Delete the container …"
                }
            }
        }
        @match table {
            None => { p { "There is no such container." } }
            Some(table) => {
                (table)
            }
        }
    }
}

/// Renders the details and the preview of one blob.
async fn render_blob(request: &PageRequest, address: &PageUrl, container: &str) -> Markup {
    let name = address.get("blob");
    let account = request.visitor.caller.account;
    let length = request.console.api.engine.read(|cluster| {
        cluster.blobs().blob(account, container, name).ok().map(|blob| blob.content.length)
    });
    let location = ResultLocation::Container(container.to_owned());
    html! {
        h1 {
            a href=(link(&["storage"])) { "Storage" }
            " › "
            a href=(address.with(&[("blob", "")])) { (container) }
        }
        @match length {
            Some(length) => {
                (render_provenance(request, format!("{container}/{name}")).await)
                (preview::render(
                    request,
                    &ResultFile::new(location, name.to_owned(), length)
                ).await)
            }
            None => { p { "There is no such blob." } }
        }
    }
}

/// Renders how a result was made, and whether it is current.
async fn render_provenance(request: &PageRequest, path: String) -> Markup {
    let files = &request.console.blobs.storage;
    let file =
        match provenance::find(&request.console.api, files, &request.visitor.caller, path).await {
            Ok(file) => file,
            Err(error) => return html! { p.warning { (error_text(&error)) } },
        };

    html! {
        dl.facts {
            @if file.job.is_some() {
                @for (label, text) in file.facts() {
                    div data-fact=(label) { dt { (label) } dd { (text) } }
                }
            }
            @if let Some(at) = Timestamp::parse(&file.modified) {
                div { dt { "written" } dd { (timestamp(at)) } }
            }
        }
        @for text in &file.warnings { (warning(text)) }
        @for note in &file.notes { p.note { (sentence(note)) } }
    }
}

/// Renders the drop zone for uploads. The page's script sends several files at once.
fn render_upload_form(request: &PageRequest, container: &str, prefix: &str) -> Markup {
    let upload_url = format!("{ROOT}/blob/{}/{}", encode(container), encode_path(prefix));
    html! {
        @if request.visitor.may_act {
            noscript { p.note { "Uploading files needs JavaScript." } }
            form.fields.upload hidden data-upload=(upload_url) {
                p {
                    "Drop files and folders here, or choose them. They replace files of the same \
                     name."
                }
                label { "Upload files " input type="file" multiple; }
                label { "Upload a folder " input type="file" webkitdirectory; }
                progress max="1" value="0" aria-label="Upload" hidden {}
                p role="status" {}
                ul {}
            }
        }
    }
}

fn render_rows(
    request: &PageRequest,
    address: &PageUrl,
    container: &str,
    prefix: &str,
    items: &[BlobListEntry<'_>],
) -> Markup {
    let delete_link = |name: &str| {
        let url = address.with(&[("delete", "ask"), ("name", name), ("after", "")]);
        let display_name = name.strip_prefix(prefix).unwrap_or(name);
        html! {
            @if request.visitor.may_act {
                " "
                a.danger href=(url) aria-label=(format!("Delete {display_name} …")) { "Delete …" }
            }
        }
    };

    html! {
        table {
            thead {
                tr {
                    th { "Blob" }
                    th.number { "Size" }
                    th { "Changed" }
                    (unseen_heading("Actions"))
                }
            }
            tbody { @for item in items { tr {
                @match item {
                    BlobListEntry::Prefix(name) => {
                        th scope="row" {
                            a href=(address.with(&[("below", name), ("after", "")])) {
                                (name.strip_prefix(prefix).unwrap_or(name))
                            }
                        }
                        td {} td {}
                        td { (folder_download_link(container, name)) (delete_link(name)) }
                    }
                    BlobListEntry::Blob(name, blob) => {
                        @let display_name = name.strip_prefix(prefix).unwrap_or(name);
                        th scope="row" {
                            a href=(address.with(&[("blob", name)])) { (display_name) }
                        }
                        td.number { (size(blob.content.length)) }
                        td { (timestamp(blob.version.modified)) }
                        td {
                            a href=(format!(
                                "{ROOT}/blob/{}/{}?whole=yes",
                                encode(container),
                                encode_path(name)
                            )) aria-label=(format!("Download {display_name}")) { "Download" }
                            (delete_link(name))
                        }
                    }
                }
            } } }
        }
    }
}

/// Renders the report of `lote storage status`.
fn render_copies(request: &PageRequest, status: &StorageStatus) -> Markup {
    let problems: Vec<String> = [
        (status.under_replicated, "with too few copies"),
        (status.unreachable, "unreachable"),
        (status.lost, "lost"),
        (status.damaged, "damaged"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, problem)| format!("{} {problem}", counted(count, "chunk")))
    .collect();

    let last_verified = |coordinator: &CoordinatorStorage| {
        Timestamp::parse(coordinator.storage.as_ref()?.verification.finished.as_ref()?)
    };
    let action = |problem| FormAction { kind: problem, targets: &[], confirmation: None };

    html! {
        h2 { "Copies" }
        p {
            (counted(status.files, "file")) ", " (size(status.file_bytes))
            ", each on " (status.copies) " of "
            (counted(status.coordinators.len() as u64, "coordinator")) "."
        }
        @if problems.is_empty() {
            @if status.are_whole == Some(true) { p { (state("done", "All copies exist.")) } }
            @else { p { (state("waiting", "Checking whether all copies exist.")) } }
        }
        @for problems in &problems { p.warning { (problems) } }
        table {
            thead { tr { th { "Coordinator" } th.number { "Stored" } th { "Last checked" } } }
            tbody { @for coordinator in &status.coordinators { tr {
                th scope="row" { (coordinator.name.as_deref().unwrap_or("this one")) }
                td.number {
                    @if let Some(storage) = &coordinator.storage { (size(storage.bytes)) }
                    @else { (state("failed", "not responding")) }
                }
                td { @if let Some(at) = last_verified(coordinator) { (timestamp(at)) } }
            } } }
        }
        div.head {
            (button(request, "Check everything", &action("storage-verify")))
            (button(request, "Create missing copies", &action("storage-repair")))
            (button(request, "Free the space used by deleted files", &action("storage-free")))
            (form(request, &action("storage-copies"), &html! {
                label {
                    "Copies of each file "
                    input type="number" name="copies" min="1" max=(COPIES_MAX)
                        value=[status.copies_wanted];
                }
                button { "Set" }
            }))
        }
    }
}
