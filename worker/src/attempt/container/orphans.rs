//! Removes the containers that a killed keeper or a power cut has left. Docker's would keep
//! running, and podman's would stay listed.
//!
//! Each container has its keeper's boot id as a label. A file for each boot that has had containers
//! spares other hosts the search.

use lote_types::model::BootId;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

pub(super) const BOOT_LABEL: &str = "lote.boot";
const BOOTS_FOLDER: &str = "container-boots";

/// Records that a container is about to start, and returns the value of its boot label.
pub(crate) fn note_boot(data_dir: &Path, boot: BootId) -> io::Result<String> {
    let folder = data_dir.join(BOOTS_FOLDER);
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(boot_name(boot)), "")?;
    Ok(boot_name(boot))
}

/// Removes the containers of all boots but the current one. A failure is logged, and the worker's
/// next start tries again.
pub async fn remove(data_dir: PathBuf, current: BootId) {
    let work = tokio::task::spawn_blocking(move || {
        let boots = fs::read_dir(data_dir.join(BOOTS_FOLDER)).into_iter().flatten().flatten();
        for boot in boots.filter(|boot| boot.file_name() != *boot_name(current)) {
            remove_boot_containers(&boot.file_name().to_string_lossy())?;
            fs::remove_file(boot.path())?;
        }
        Ok(())
    });

    if let Err(error) = work.await.unwrap_or_else(|join_error| Err(io::Error::other(join_error))) {
        tracing::warn!(
            %error,
            "could not remove the containers that an earlier task supervisor (keeper) left behind"
        );
    }
}

fn remove_boot_containers(boot: &str) -> io::Result<()> {
    let (command, environment) = super::remove_labelled(BOOT_LABEL, boot);
    // The command is empty if the machine no longer has a runtime.
    let Some((program, arguments)) = command.split_first() else { return Ok(()) };

    let output = Command::new(program).args(arguments).env_clear().envs(environment).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}

fn boot_name(boot: BootId) -> String {
    format!("{:x}", boot.0)
}
