//! Streams a folder of the cluster's storage, or a whole container, as one zip.

use super::zip::{FILES_MAX, download, sanitise_path};
use super::{ResultFile, ResultLocation};
use crate::file_storage::storage;
use crate::format::count;
use crate::page_url::{PageUrl, encode, link};
use crate::{PageRequest, layout};
use actix_web::{HttpResponse, web};
use lote_coordinator::auth::rights::Right;
use lote_types::parse::shell;
use lote_types::spec::stored_job::is_folder;
use maud::html;
use std::collections::BTreeMap;

/// The URL of a folder's zip. `folder` ends in a slash, or is empty for the whole container.
pub fn url(container: &str, folder: &str) -> String {
    format!("{}?below={}", link(&["storage-zip", container]), encode(folder))
}

pub async fn serve(request: PageRequest, container: web::Path<String>) -> HttpResponse {
    let not_found =
        || layout::respond(&request, HttpResponse::NotFound(), &layout::not_found_page());
    let address = PageUrl::from_request(&request.http);
    let folder = address.get("below");
    if !request.has_container_right(Right::Read, &container) || !is_folder(folder) {
        return not_found();
    }

    let mut files = BTreeMap::new();
    let mut marker = Some(String::new());
    while let Some(from) = marker {
        let Ok((batch, next)) = storage::list_batch(&request, &container, folder, &from) else {
            return not_found();
        };

        // A blob with a folder's name only marks that folder.
        for (path, length) in batch.into_iter().filter(|(path, _)| !is_folder(path)) {
            let name = sanitise_path(path.strip_prefix(folder).unwrap_or(&path));
            let file = ResultFile::new(ResultLocation::Container(container.clone()), path, length);
            if name.is_empty() || files.contains_key(&name) {
                let reason = format!("`{}` would have no name of its own in a zip.", file.path);
                return refuse(&container, folder, &reason);
            }
            files.insert(name, file);
        }

        if files.len() > FILES_MAX {
            let reason = format!("A zip holds at most {} files.", count(FILES_MAX as u64));
            return refuse(&container, folder, &reason);
        }
        marker = next;
        tokio::task::yield_now().await;
    }

    let name = folder.rsplit('/').find(|part| !part.is_empty()).unwrap_or(&container);
    download(request, name.to_owned(), files)
}

fn refuse(container: &str, folder: &str, reason: &str) -> HttpResponse {
    let source = shell::quote_for_terminal(&[format!("{container}/{folder}")]);
    let body = html! {
        h1 { "The folder cannot be downloaded here" }
        p { (reason) " " code { "lote storage cp " (source) " ./FOLDER" } " copies the folder." }
    };
    layout::static_page("Files", &body)
}
