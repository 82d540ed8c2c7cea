//! Read-only Batch routes for applications (`files-and-storage.md` §8.1). Changes go through
//! `/lote/applications`.

use super::{collect_page, page_response, resource_response};
use crate::api::batch::errors::Error;
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::lookup;
use crate::api::batch::request_context::BatchCall;
use lote_core::state::ApplicationRecord;

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::applications(cluster, call.account, cursor, limit)
    });
    Ok(page_response(call, "applications", page.await?, write))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let record = call
        .read(|cluster| lookup::application(cluster, call.account, call.parameter(0)))
        .await??;
    Ok(resource_response(call, "applications/@Element", |object| write(object, &record)))
}

fn write(object: &mut ObjectWriter, record: &ApplicationRecord) {
    object.text("id", record.id.as_str());
    object.text("displayName", record.display_name.as_deref().unwrap_or(record.id.as_str()));
    object.texts("versions", record.packages.iter().map(|package| package.version.as_str()));
}
