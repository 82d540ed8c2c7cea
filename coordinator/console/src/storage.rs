//! The storage page: containers, their blobs, and whether all copies exist.

use super::address::{Address, encoded, link, path};
use super::layout::{FormAction, Page, button, form};
use super::results::{Made, ResultLocation, look};
use super::words::{counted, moment, state};
use super::{PageRequest, ROOT, deletion};
use lote_api::storage::{CoordinatorStorage, StorageStatus};
use lote_coordinator::api::native::storage::{Stores, shown};
use lote_coordinator::auth::rights::Right;
use lote_coordinator::data::container_rights;
use lote_core::state::blobs::{COPIES_MAX, Container, Item};
use lote_types::model::Timestamp;
use lote_types::words::size;
use maud::{Markup, html};

const ROWS: usize = 500;

pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    match address.get("container") {
        "" => {
            let kept = match ask.part::<Stores>().filter(|_| ask.is_operator()) {
                Some(stores) => kept(ask, &shown(&stores, ask.visitor.caller.account).await),
                None => html! {},
            };
            Page::new("Storage", vec![("containers", containers(ask, address)), ("kept", kept)])
        }
        container if !ask.has_container(Right::Read, container) => {
            let text = html! { h1 { (container) } p { "There is no such container, or it belongs to another person." } };
            Page::new(container, vec![("closed", text)])
        }
        container if !address.get("delete").is_empty() && ask.visitor.may_act => {
            deletion::page(ask, address, container).await
        }
        container if address.get("blob").is_empty() => {
            let upload = upload(ask, container, address.get("below"));
            Page::new(
                container,
                vec![("blobs", blobs(ask, address, container)), ("upload", upload)],
            )
        }
        container => {
            Page::new(address.get("blob"), vec![("blob", blob(ask, address, container).await)])
        }
    }
}

fn next(address: &Address, next: Option<&String>) -> Markup {
    html! { @if let Some(next) = next { nav.pages aria-label="More" { a rel="next" href=(address.with(&[("after", next)])) { "after" } } } }
}

fn containers(ask: &PageRequest, address: &Address) -> Markup {
    let person = ask.visitor.caller.person.as_ref();
    let may_read = |one: &Container| {
        person.is_none_or(|person| container_rights::allows(one, Right::Read, person))
    };

    let table = ask.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_containers(ask.visitor.caller.account, "", address.get("after"), ROWS);
        html! {
            @if page.items.is_empty() { p { "No containers." } }
            @else {
                table {
                    thead { tr { th { "Container" } th { "Changed" } } }
                    tbody { @for one in page.items.iter().filter(|one| may_read(one)) { tr {
                        th scope="row" { a href=(address.with(&[("container", &one.name), ("after", "")])) { (one.name) } }
                        td { (moment(one.version.modified)) }
                    } } }
                }
            }
            (next(address, page.next.as_ref()))
        }
    });

    html! {
        h1 { "Storage" }
        (table)
        (form(ask, &FormAction { what: "container-make", names: &[], asks: None }, &html! {
            label { "New container " input name="name" required; }
            button { "Create" }
        }))
    }
}

fn blobs(ask: &PageRequest, address: &Address, container: &str) -> Markup {
    let below = address.get("below");
    let after = address.get("after");
    let table = ask.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_blobs(
            ask.visitor.caller.account,
            container,
            below,
            Some("/"),
            after,
            ROWS,
        );
        page.ok().map(|page| {
            html! {
                @if page.items.is_empty() { p { "Nothing here." } }
                @else { (rows(ask, address, (container, below), &page.items)) }
                (next(address, page.next.as_ref()))
            }
        })
    });

    html! {
        h1 { a href=(link(&["storage"])) { "Storage" } " › " a href=(address.with(&[("below", ""), ("after", "")])) { (container) } }
        @if !below.is_empty() { p.note { "Below " (below) } }
        @else if ask.visitor.may_act && table.is_some() {
            p { a.danger href=(address.with(&[("delete", "ask"), ("after", "")])) { "Delete the container …" } }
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
async fn blob(ask: &PageRequest, address: &Address, container: &str) -> Markup {
    let name = address.get("blob");
    let account = ask.visitor.caller.account;
    let length = ask.console.api.engine.read(|cluster| {
        cluster.blobs().blob(account, container, name).ok().map(|blob| blob.content.length)
    });
    let place = ResultLocation::Container(container.to_owned());
    html! {
        h1 { a href=(link(&["storage"])) { "Storage" } " › " a href=(address.with(&[("blob", "")])) { (container) } }
        @match length {
            Some(length) => { (look::shown(ask, &Made::new(place, name.to_owned(), length)).await) }
            None => { p { "There is no such blob." } }
        }
    }
}

/// Renders the drop zone for uploads. The page's script sends several files at once.
fn upload(ask: &PageRequest, container: &str, below: &str) -> Markup {
    let to = format!("{ROOT}/blob/{}/{}", encoded(container), path(below));
    html! {
        @if ask.visitor.may_act {
            noscript { p.note { "Uploading files needs JavaScript." } }
            form.fields.upload hidden data-upload=(to) {
                p { "Drop files and folders here, or choose them:" }
                label { "Upload files " input type="file" multiple; }
                label { "Upload a folder " input type="file" webkitdirectory; }
                progress max="1" value="0" aria-label="Upload" hidden {}
                p role="status" {}
                ul {}
            }
        }
    }
}

fn rows(
    ask: &PageRequest,
    address: &Address,
    (container, below): (&str, &str),
    items: &[Item<'_>],
) -> Markup {
    let delete = |name: &str| {
        let url = address.with(&[("delete", "ask"), ("name", name), ("after", "")]);
        let shown = name.strip_prefix(below).unwrap_or(name);
        html! { @if ask.visitor.may_act { " " a.danger href=(url) aria-label=(format!("Delete {shown} …")) { "Delete …" } } }
    };

    html! {
        table {
            thead { tr { th { "Blob" } th.number { "Size" } th { "Changed" } th {} } }
            tbody { @for item in items { tr {
                @match item {
                    Item::Prefix(name) => {
                        th scope="row" { a href=(address.with(&[("below", name), ("after", "")])) { (name.strip_prefix(below).unwrap_or(name)) } }
                        td {} td {} td { (delete(name)) }
                    }
                    Item::Blob(name, blob) => {
                        @let shown = name.strip_prefix(below).unwrap_or(name);
                        th scope="row" { a href=(address.with(&[("blob", name)])) { (shown) } }
                        td.number { (size(blob.content.length)) }
                        td { (moment(blob.version.modified)) }
                        td { a href=(format!("{ROOT}/blob/{}/{}?whole=yes", encoded(container), path(name))) aria-label=(format!("Download {shown}")) { "Download" } (delete(name)) }
                    }
                }
            } } }
        }
    }
}

/// Renders the report of `lote storage status`.
fn kept(ask: &PageRequest, facts: &StorageStatus) -> Markup {
    let wrong: Vec<String> = [
        (facts.under_replicated, "on too few coordinators"),
        (facts.lost, "lost"),
        (facts.damaged, "damaged"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, what)| format!("{} {what}", counted(count, "piece")))
    .collect();

    let checked = |one: &CoordinatorStorage| {
        Timestamp::parse(one.storage.as_ref()?.verification.finished.as_ref()?)
    };
    let deed = |what| FormAction { what, names: &[], asks: None };

    html! {
        h2 { "Copies" }
        p {
            (counted(facts.files, "file")) ", " (size(facts.file_bytes)) ", each on " (facts.copies) " of "
            (counted(facts.coordinators.len() as u64, "coordinator")) "."
        }
        @if wrong.is_empty() {
            @if facts.are_whole == Some(true) { p { (state("done", "All copies exist.")) } }
            @else { p { (state("waiting", "Checking whether all copies exist.")) } }
        }
        @for wrong in &wrong { p.warning { (wrong) } }
        table {
            thead { tr { th { "Coordinator" } th.number { "Holds" } th { "Last checked" } } }
            tbody { @for one in &facts.coordinators { tr {
                th scope="row" { (one.name.as_deref().unwrap_or("this one")) }
                td.number { @if let Some(storage) = &one.storage { (size(storage.bytes)) } @else { (state("failed", "does not answer")) } }
                td { @if let Some(at) = checked(one) { (moment(at)) } }
            } } }
        }
        div.head {
            (button(ask, "Check everything", &deed("storage-verify")))
            (button(ask, "Create missing copies", &deed("storage-repair")))
            (button(ask, "Free the space of deleted files", &deed("storage-free")))
            (form(ask, &deed("storage-copies"), &html! {
                label { "Copies of each file " input type="number" name="copies" min="1" max=(COPIES_MAX) value=[facts.copies_wanted]; }
                button { "Set" }
            }))
        }
    }
}
