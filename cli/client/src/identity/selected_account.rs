//! The account in which an operator's command acts (`--account`).
//!
//! The selection holds for the whole process, so that no client of a command can fall back to the
//! operator's own account, where a pool or job may have the same name.

use crate::Client;
use crate::identity::sign_in;
use anyhow::ensure;
use lote_api::routes;
use lote_terminal::note;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

static SELECTED: OnceLock<String> = OnceLock::new();
/// Whether the command has used `LOTE_ACCOUNT`, or has warned that it does not.
static IS_VARIABLE_HANDLED: AtomicBool = AtomicBool::new(false);

/// Makes all later requests act in `account`. After an error, the process must send none.
pub async fn select(data_dir: &Path, account: String) -> anyhow::Result<()> {
    ensure!(SELECTED.set(account).is_ok(), "an account has already been selected");

    // The coordinator refuses an account that the caller may not select.
    Client::from_data_dir(data_dir)?.ask(routes::WHOAMI).await?;
    Ok(())
}

pub fn name() -> Option<&'static str> {
    SELECTED.get().map(String::as_str)
}

/// Reads `LOTE_ACCOUNT` for a command that honours it even with a key.
pub fn take_variable() -> Option<String> {
    IS_VARIABLE_HANDLED.store(true, Ordering::Relaxed);
    sign_in::chosen_account()
}

/// Warns once if `LOTE_ACCOUNT` names another account than the key's. Honouring the variable would
/// redirect the scripts that were written for earlier releases.
pub(crate) fn warn_of_ignored_variable(key_account: &str) {
    if let Some(chosen) = sign_in::chosen_account()
        && chosen != key_account
        && name().is_none()
        && !IS_VARIABLE_HANDLED.swap(true, Ordering::Relaxed)
    {
        note!(
            "warning: LOTE_ACCOUNT={chosen} is ignored, because this command uses a key of account \
             `{key_account}`; an operator selects another account with --account"
        );
    }
}
