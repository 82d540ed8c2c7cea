//! Shows why tasks failed, with their last output. The cluster groups equal failures.
//!
//! [`fetch`] asks for the groups, [`table`] renders them, and [`advice`] explains them.

mod advice;
mod fetch;
mod table;

pub(crate) use advice::{CLOSED_PIPE_HINT, describe_machine, time_limit_advice};
pub use advice::{print_explanations, print_start_task_failure};
pub(crate) use fetch::{failed_tasks_json, only_groups};
pub use fetch::{fetch_groups_so_far, fetch_rows};
pub use table::render_table;

use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{python_calls, reference, views};
use lote_terminal::output::{self, OutputFormat};
use lote_terminal::{outln, say};
use serde_json::json;

/// Runs `lote job failures`.
pub async fn show(common: &ClientOptions, job: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = &reference::resolve_lenient(&client, job).await?;
    let rows = fetch_rows(&client, job, true).await?;
    let groups = only_groups(&rows);

    let text =
        if rows.is_empty() { "no tasks have failed".to_owned() } else { render_table(&rows) };
    let answer = json!({ "groups": groups, "failed": fetch::task_count(&rows) });
    output::print_result(common.output, &answer, &text)?;
    if common.output != OutputFormat::Text {
        return Ok(());
    }

    print_explanations(&client, job, &rows).await;
    if let Ok(view) = views::job(&client, job).await {
        print_start_task_failure(&client, &view.pool).await;
    }
    if groups.is_empty() {
        return Ok(());
    }

    for line in rows.iter().filter_map(describe_machine) {
        outln!("{line}");
    }
    if python_calls::is_executor_job(&client, job).await? {
        outln!("{}", python_calls::RETRY_ADVICE);
    } else {
        say!("`lote job retry {job} --group N` runs the tasks of group N again");
    }
    Ok(())
}
