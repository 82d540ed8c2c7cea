//! `lote remote remove`: stops a remote's workers, deletes its files, and forgets it.

use super::control::{self, Order, Outcome};
use super::local_folder::LocalFolder;
use anyhow::{anyhow, ensure};
use lote_api::routes;
use lote_client::async_runtime::block_on_current_thread;
use lote_client::common_options::{ClientOptions, client};
use lote_client::error_status;
use lote_terminal::note;
use lote_terminal::output::print_result;
use lote_types::model::RemoteName;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct RemoveArguments {
    /// The name of the remote
    name: RemoteName,
    /// Remove a disconnected remote without logging in to it. Lote's files are left on the remote
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(arguments: &RemoveArguments) -> anyhow::Result<()> {
    let name = &arguments.name;
    let folder = LocalFolder::new(&arguments.common.data_dir, name.clone())?;
    let saved = folder.read_options()?;

    let list = super::fetch_list(&client(&arguments.common)?)?;
    let is_listed = list.remotes.iter().any(|remote| remote.name == name.as_str());
    ensure!(
        saved.is_some() || is_listed,
        "there is no remote {name}; `lote remote list` shows the remotes"
    );

    // Without saved options, the host is unknown.
    let is_cleaned_up = saved.is_some() && clean_up(&folder, arguments.force)?;

    delete_from_queue(&arguments.common, name)?;
    if !is_cleaned_up {
        super::warn_of_allocations(&folder);
    }
    folder.delete()?;

    if !is_cleaned_up {
        let cache = saved.as_ref().map_or("its cache folder", |options| options.cache_folder());
        note!(
            "warning: Lote's files remain on the remote, in the subfolder of {cache} whose name \
             ends in -{name}; any unsent results are in its folders `outbox` and `rescued`. The \
             remote's workers can no longer connect, and will exit automatically"
        );
    }

    let json = json!({ "name": name, "filesDeleted": is_cleaned_up });
    print_result(arguments.common.output, &json, &format!("Remote {name} was removed."))
}

fn delete_from_queue(common: &ClientOptions, name: &RemoteName) -> anyhow::Result<()> {
    let request = routes::REMOVE_REMOTE.at([name.as_str()]);
    match block_on_current_thread(client(common)?.call(request))? {
        // An interrupted command may have got this far.
        Err(error) if error_status(&error) == Some(404) => Ok(()),
        result => result.map(drop),
    }
}

/// Stops the workers and deletes the files on the remote. Returns whether that was done.
fn clean_up(folder: &LocalFolder, is_forced: bool) -> anyhow::Result<bool> {
    if !is_forced {
        let name = folder.name();
        return control::send(folder, &Order::Remove).map(|()| true).map_err(|error| {
            anyhow!(
                "{error:#}\nTo remove the remote anyway, run `lote remote remove --force {name}`"
            )
        });
    }

    match control::send_to_running(folder, &Order::Remove) {
        Ok(outcome) => Ok(outcome == Some(Outcome::Done)),
        Err(error) => {
            note!("warning: {error:#}");
            Ok(false)
        }
    }
}
