//! The options of a remote, which are saved so that it can be reconnected by its name alone.

use super::slurm::SlurmSettings;
use lote_types::model::RemoteName;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Where the folders of remotes are by default, below the home folder on the remote.
const DEFAULT_CACHE: &str = ".cache/lote/remotes";

/// These hold no key and no password.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemoteOptions {
    /// The destination for `ssh`.
    pub destination: String,
    /// `--cache`, as the user wrote it.
    pub cache: Option<String>,
    pub cache_size_mib: Option<u64>,
    /// The absolute path of the program for the remote; `None` for the running one.
    pub program: Option<PathBuf>,
    /// `None` for a plain host.
    pub slurm: Option<SlurmSettings>,
}

impl RemoteOptions {
    pub fn plain_host(destination: &str) -> RemoteOptions {
        RemoteOptions {
            destination: destination.to_owned(),
            cache: None,
            cache_size_mib: None,
            program: None,
            slurm: None,
        }
    }

    /// The folder on the remote that contains the remote's own. A relative path starts at the home
    /// folder there.
    pub fn cache_folder(&self) -> &str {
        match self.cache.as_deref() {
            None => DEFAULT_CACHE,
            Some("~") => ".",
            Some(path) => path.strip_prefix("~/").unwrap_or(path),
        }
    }

    /// The options of `lote worker` that follow from these.
    pub fn worker_options(&self, name: &RemoteName) -> Vec<String> {
        // The name of a worker cannot have the `@` of an ssh destination.
        let mut options = vec![format!("--name={}", name.as_str().replace('@', "-"))];
        options.extend(self.cache_size_mib.map(|mib| format!("--chunk-folder-mib={mib}")));
        options
    }

    /// The options that decide the size of the workers.
    pub fn sbatch_options(&self) -> Option<&[String]> {
        self.slurm.as_ref().map(|settings| settings.sbatch_options.as_slice())
    }

    /// Says why these options cannot replace `saved`, if workers or files would then be left on the
    /// remote where Lote no longer looks for them.
    pub fn conflict_with(&self, saved: &RemoteOptions) -> Option<String> {
        if self.destination != saved.destination {
            return Some(format!("its host is {}", saved.destination));
        }
        if self.cache_folder() != saved.cache_folder() {
            return Some(match &saved.cache {
                Some(cache) => format!("it was added with --cache {cache}"),
                None => "it was added without --cache".to_owned(),
            });
        }

        match (&saved.slurm, &self.slurm) {
            (Some(_), None) => Some("it was added with --slurm".to_owned()),
            (None, Some(_)) => Some("it was added without --slurm".to_owned()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_cache(cache: &str) -> RemoteOptions {
        RemoteOptions { cache: Some(cache.to_owned()), ..RemoteOptions::plain_host("gpu1") }
    }

    #[test]
    fn a_tilde_is_the_home_folder_on_the_remote() {
        for (typed, folder) in [("~", "."), ("~/big", "big"), ("big", "big"), ("/big", "/big")] {
            assert_eq!(with_cache(typed).cache_folder(), folder);
        }
    }

    #[test]
    fn a_remote_cannot_move_to_another_host_or_folder() {
        let saved = with_cache("~/big");
        let conflict = |options: RemoteOptions| options.conflict_with(&saved);

        assert_eq!(conflict(RemoteOptions { cache_size_mib: Some(1), ..with_cache("big") }), None);
        assert_eq!(conflict(with_cache("/big")).unwrap(), "it was added with --cache ~/big");
        assert_eq!(conflict(RemoteOptions::plain_host("gpu2")).unwrap(), "its host is gpu1");
    }
}
