//! `lote show lote:PATH`: how a stored file was made, and whether it is current.

use anyhow::anyhow;
use lote_api::stored_jobs::provenance::{Provenance, provenance_path};
use lote_client::api_error::UNKNOWN_ROUTE_CODES;
use lote_client::{Client, encode_segment, error_code};
use lote_jobs::follow::stored_files::print_remarks;
use lote_jobs::local_time::format_local;
use lote_terminal::output::{OutputFormat, one_line, print_result};
use lote_types::format::size;
use lote_types::model::Timestamp;
use serde::Deserialize;

/// `path` is `CONTAINER/NAME`.
pub(super) async fn show(client: &Client, path: &str, output: OutputFormat) -> anyhow::Result<()> {
    let response = client.get(&provenance_path(&encode_segment(path))).await;
    let response = response.map_err(|error| {
        if UNKNOWN_ROUTE_CODES.contains(&error_code(&error)) {
            anyhow!("the coordinator is too old to say how a file was made; upgrade the cluster")
        } else {
            error
        }
    })?;
    let file = Provenance::deserialize(&response)?;

    let time = Timestamp::parse(&file.modified).map_or(file.modified.clone(), format_local);
    let mut lines = vec![format!("{}: {}, written {time}", one_line(&file.path), size(file.bytes))];
    lines.extend(file.facts().iter().map(|(label, text)| format!("{label}: {}", one_line(text))));

    print_result(output, &response, &lines.join("\n"))?;
    print_remarks(&file.warnings, &file.notes);
    Ok(())
}
