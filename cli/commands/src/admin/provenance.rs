//! `lote show lote:PATH`: how a stored file was made, and whether it is current.

use lote_api::routes;
use lote_client::Client;
use lote_jobs::follow::stored_files::print_remarks;
use lote_jobs::local_time::format_local;
use lote_terminal::output::{OutputFormat, one_line, print_result};
use lote_types::format::size;
use lote_types::model::Timestamp;

/// `path` is `CONTAINER/NAME`.
pub(super) async fn show(client: &Client, path: &str, output: OutputFormat) -> anyhow::Result<()> {
    let response = client.call(routes::PROVENANCE.at([path])).await?;
    let file = response.read()?;

    let time = Timestamp::parse(&file.modified).map_or(file.modified.clone(), format_local);
    let mut lines = vec![format!("{}: {}, written {time}", one_line(&file.path), size(file.bytes))];
    lines.extend(file.facts().iter().map(|(label, text)| format!("{label}: {}", one_line(text))));

    print_result(output, &response.json()?, &lines.join("\n"))?;
    print_remarks(&file.warnings, &file.notes);
    Ok(())
}
