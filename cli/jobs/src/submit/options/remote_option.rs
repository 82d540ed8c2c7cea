//! `--remote`: the ssh hosts and Slurm clusters on which a job may run.
//!
//! The coordinator decides which options can be combined with it
//! (`api/native/job_control/submission/remotes.rs`).

use anyhow::ensure;
use lote_types::model::RemoteChoice;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct RemoteArguments {
    /// Run on these remotes (`lote remote add`), in a snapshot of the current folder; `uni,local`
    /// also uses your own machines
    #[arg(long = "remote", value_name = "NAME[,NAME,local]")]
    remotes: Vec<RemoteChoice>,
}

impl RemoteArguments {
    pub fn new(choice: Option<RemoteChoice>) -> RemoteArguments {
        RemoteArguments { remotes: choice.into_iter().collect() }
    }

    /// The job's remotes; `None` if it runs only on local machines. Without the option, a resumed
    /// job keeps its `earlier` remotes.
    pub fn choice(&self, earlier: Option<&RemoteChoice>) -> Option<RemoteChoice> {
        if self.remotes.is_empty() {
            return earlier.cloned();
        }

        let merged = RemoteChoice {
            names: self.remotes.iter().flat_map(|choice| choice.names.clone()).collect(),
            includes_local: self.remotes.iter().any(|choice| choice.includes_local),
        };
        (!merged.names.is_empty()).then_some(merged)
    }
}

/// Refuses `--collect`, which the coordinator does not know of.
pub(in crate::submit) fn check_collect(patterns: &[String]) -> anyhow::Result<()> {
    ensure!(
        patterns.is_empty(),
        "--remote cannot be used with --collect, because a remote worker may exit and delete its \
         files before the job ends. Results in the copy of your folder are copied back \
         automatically; use --store to keep other files"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_options_add_up_and_replace_the_remotes_of_a_resumed_job() {
        for (typed, earlier, expected) in [
            (&[][..], None, None),
            (&["local"], None, None),
            (&["uni", "local", "gpu1"], None, Some("gpu1,uni,local")),
            (&[], Some("uni"), Some("uni")),
            (&["gpu1"], Some("uni"), Some("gpu1")),
            (&["local"], Some("uni"), None),
        ] {
            let parse = |text: &str| text.parse::<RemoteChoice>().unwrap();
            let arguments = RemoteArguments { remotes: typed.iter().copied().map(parse).collect() };
            assert_eq!(arguments.choice(earlier.map(parse).as_ref()), expected.map(parse));
        }
    }
}
