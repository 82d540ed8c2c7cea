//! Finds other Lotes on this machine, so that two schedulers do not hand out the same GPUs.

use lote_client::identity::sign_in;
use lote_client::local_cluster::local_worker;
use lote_shared::voucher::SOCKETS_FOLDER;
use procfs::process::{Process, all_processes};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

/// Whether a worker runs here that does not belong to `data_dir`, which is a canonical path.
pub fn has_other_worker(data_dir: &Path) -> bool {
    // Some machines hide other users' processes, but everybody sees the socket of a lab's worker.
    keeper_folders().any(|folder| !folder.starts_with(data_dir))
        || sign_in::worker_sockets(Path::new(SOCKETS_FOLDER))
            .iter()
            .any(|socket| local_worker::is_listening(socket))
}

/// The folders of the keepers that run on this machine.
pub fn keeper_folders() -> impl Iterator<Item = PathBuf> {
    all_processes().into_iter().flatten().flatten().filter_map(|process| keeper_folder(&process))
}

/// The folder of a process that runs as `lote keeper --dir FOLDER`. The workers of all releases
/// have one.
pub fn keeper_folder(process: &Process) -> Option<PathBuf> {
    match process.cmdline().ok()?.as_slice() {
        [_, command, option, folder] if command == "keeper" && option == "--dir" => {
            Some(folder.into())
        }
        _ => None,
    }
}

pub fn is_port_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}
