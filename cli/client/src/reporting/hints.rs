//! The next steps that commands suggest.

use lote_terminal::Output;
use std::path::Path;

/// This variable tells commands that the cluster is temporary (`lote up -- COMMAND`). Its value is
/// the log folder, if any.
pub const TEMPORARY_CLUSTER: &str = "LOTE_TEMPORARY";

/// Explains what to do if a user has given a URL where Lote takes a path.
pub fn explain_url(path: &str) -> Option<String> {
    let (scheme, _) = path.split_once("://")?;
    let is_url = scheme != "lote" && scheme.chars().all(|letter| letter.is_ascii_alphanumeric());
    // The query may hold a signature.
    let address = path.split('?').next()?;
    is_url.then(|| {
        format!(
            "`{address}` is a URL, but Lote takes only local and stored files; `lote docs \
             stored-jobs` shows how to copy from S3 or a web server with rclone"
        )
    })
}

/// Suggests these commands as the next step. A temporary cluster is gone by then, so the hint names
/// its logs instead: `log_subpath` is a path below the log folder.
pub fn next_step(commands: String, log_subpath: &str) -> String {
    match std::env::var_os(TEMPORARY_CLUSTER) {
        Some(logs) if !Output::Stdout.is_terminal() => {
            if logs.is_empty() {
                "`lote up --keep-logs FOLDER -- COMMAND` keeps the output of the tasks".to_owned()
            } else {
                format!("the output is kept in {}", Path::new(&logs).join(log_subpath).display())
            }
        }
        _ => commands,
    }
}
