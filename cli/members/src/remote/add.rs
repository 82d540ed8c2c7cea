//! `lote remote add`: adds a remote, reconnects it, or changes its options.

use super::control::{self, Order};
use super::local_folder::LocalFolder;
use super::options::RemoteOptions;
use super::slurm::SlurmArgs;
use anyhow::{Context, anyhow, bail, ensure};
use clap::builder::NonEmptyStringValueParser;
use lote_client::common_options::{ClientOptions, client};
use lote_client::local_cluster::{data_dir, personal_queue};
use lote_shared::clock;
use lote_terminal::output::print_result;
use lote_types::model::RemoteName;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct AddArguments {
    /// The host, as you would give it to ssh. To reconnect an existing remote, give its name and no
    /// options
    #[arg(value_name = "HOST", value_parser = NonEmptyStringValueParser::new())]
    destination: String,
    /// Name of the remote, for use with --remote [default: HOST]
    #[arg(long)]
    name: Option<RemoteName>,
    /// Folder on the remote in which Lote keeps its program and cached files [default:
    /// ~/.cache/lote/remotes]
    #[arg(long, value_name = "FOLDER", value_parser = NonEmptyStringValueParser::new())]
    cache: Option<String>,
    /// Size limit of the cached files on the remote, in MiB [default: 10240]
    #[arg(long, value_name = "MIB")]
    cache_size: Option<u64>,
    /// The `lote` executable to use on the remote, if your local executable cannot run there
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    slurm: SlurmArgs,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(arguments: &AddArguments) -> anyhow::Result<()> {
    let typed = typed_options(arguments)?;
    let name = match &arguments.name {
        Some(name) => name.clone(),
        None => typed.destination.parse().map_err(|error| anyhow!("{error}, or use --name"))?,
    };
    check_queue(&arguments.common)?;

    let folder = LocalFolder::new(&arguments.common.data_dir, name.clone())?;
    let saved = folder.read_options()?;
    let mut options = choose_options(&name, typed, saved.as_ref())?;
    if let Some(slurm) = &mut options.slurm {
        slurm.renew(clock::wall());
    }
    control::send(&folder, &Order::Add(Box::new(options)))?;

    let mut text = format!(
        "Remote {name} is connected. Run jobs there with `lote submit --remote {name} COMMAND`."
    );
    if saved.is_none() {
        text.push('\n');
        text.push_str(&privacy_note(folder.data_dir())?);
    }

    let list = super::fetch_list(&client(&arguments.common)?)?;
    let status = list.remotes.iter().find(|remote| remote.name == name.as_str());
    print_result(arguments.common.output, &serde_json::to_value(status)?, &text)
}

/// Fails unless the folder belongs to a running `lote up`, so that the user is not asked to log in
/// in vain.
fn check_queue(common: &ClientOptions) -> anyhow::Result<()> {
    client(common)?;
    ensure!(
        data_dir::is_embedded_cluster(&common.data_dir),
        "remotes can be added only to a personal queue, because everything on a remote runs under \
         your account there. Start one with `lote up --detach --data-dir FOLDER`, and select it \
         with LOTE_DATA_DIR"
    );
    Ok(())
}

fn typed_options(arguments: &AddArguments) -> anyhow::Result<RemoteOptions> {
    Ok(RemoteOptions {
        destination: arguments.destination.clone(),
        cache: arguments.cache.clone(),
        cache_size_mib: arguments.cache_size,
        program: arguments.program.as_deref().map(find_program).transpose()?,
        slurm: arguments.slurm.settings(clock::wall())?,
    })
}

fn find_program(path: &Path) -> anyhow::Result<PathBuf> {
    let metadata = path.metadata().with_context(|| format!("--program {}", path.display()))?;
    ensure!(metadata.is_file(), "--program {} is not a file", path.display());
    Ok(std::path::absolute(path)?)
}

/// The name alone means the saved options. Any other command line replaces them as a whole.
fn choose_options(
    name: &RemoteName,
    typed: RemoteOptions,
    saved: Option<&RemoteOptions>,
) -> anyhow::Result<RemoteOptions> {
    let Some(saved) = saved else { return Ok(typed) };
    if typed == RemoteOptions::plain_host(name.as_str()) {
        return Ok(saved.clone());
    }

    if let Some(conflict) = typed.conflict_with(saved) {
        bail!(
            "remote {name} already exists, and {conflict}. To change that setting, run `lote \
             remote remove {name}` first. To reconnect with the saved settings, run `lote remote \
             add {name}`"
        );
    }
    Ok(typed)
}

/// Tells the user what leaves this machine.
fn privacy_note(data_dir: &Path) -> anyhow::Result<String> {
    let variables = if personal_queue::exports_all(data_dir)? {
        "the variables of your shell, except those whose names mark them as secrets"
    } else {
        "their environment variables"
    };
    Ok(format!(
        "Only jobs that ask for this remote are sent there, together with their folder and \
         {variables}."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_alone_keeps_the_saved_options() {
        let name: RemoteName = "gpu".parse().unwrap();
        let host = RemoteOptions::plain_host("ada@gpu.example");
        let saved = RemoteOptions { cache_size_mib: Some(5), ..host.clone() };
        let choose = |typed| choose_options(&name, typed, Some(&saved));

        assert_eq!(choose(RemoteOptions::plain_host("gpu")).unwrap(), saved);
        assert_eq!(choose(host.clone()).unwrap(), host);

        let refusal = choose(RemoteOptions::plain_host("other")).unwrap_err().to_string();
        assert!(refusal.contains("its host is ada@gpu.example"), "{refusal}");
    }
}
