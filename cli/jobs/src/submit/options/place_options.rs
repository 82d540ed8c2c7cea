//! Where the tasks of a submitted command run, and with which variables.

use super::withheld_secrets;
use crate::local_pool::HERE_METADATA_KEY;
use crate::submit::options::env_file;
use anyhow::{Context, ensure};
use lote_api::job_control::size_limits::TEXT_FILE_BYTES_MAX;
use lote_api::stored_jobs::local_facts::{form_digest, is_inherited_variable};
use lote_client::batch_types;
use lote_client::identity::withhold_credentials;
use lote_client::text_encoding;
use lote_reads::variables;
use lote_terminal::note;
use lote_types::model::EnvironmentSetting;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::process::{FUNCTION_PREFIX as FUNCTION, ImpliedVariables, ProcessSettings};
use lote_types::spec::slurm::variables::is_job_variable;
use rustix::fs::Mode;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct PlaceArguments {
    /// Run in the current folder, with your variables. If the machines do not have the folder,
    /// Lote sends a copy of it (a snapshot) and copies the results back (`lote docs
    /// without-shared-files`)
    #[arg(long)]
    here: bool,
    /// Run in this folder, which must exist on the task's machine
    #[arg(long, value_name = "FOLDER", conflicts_with = "here")]
    pub(in crate::submit) cwd: Option<PathBuf>,
    /// Set an environment variable for the tasks. If you give only the name, the value is copied
    /// from your environment. In a sweep, placeholders work in the value: SEED={}
    #[arg(long = "env", value_name = "NAME[=VALUE]")]
    variables: Vec<String>,
    /// Set environment variables from a file of NAME=VALUE lines, such as a `.env` file. `${NAME}`
    /// in a value is expanded, but `$NAME` is not
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// Copy all your environment variables, except those that give access to the cluster
    #[arg(long)]
    export_all: bool,
    /// Do not copy all your environment variables to the job. They are copied by default with
    /// --here, and in a personal queue
    #[arg(long, conflicts_with = "export_all")]
    no_export_all: bool,
    /// Make --export-all the default on any cluster, unless a personal queue has turned it off;
    /// for `lote.Executor`
    #[arg(long, hide = true)]
    prefer_export_all: bool,
    /// How many of the first `variables` come from `sbatch --export`, and have no placeholders.
    #[arg(skip)]
    exported_count: usize,
    /// Whether `export_all` is a default, and was not typed.
    #[arg(skip)]
    is_export_implied: bool,
    /// Whether the only reason for that default is that the tasks run in the submitter's folder.
    #[arg(skip)]
    is_export_implied_by_folder: bool,
    /// Whether the tasks get `PATH` and the locale, in place of an implied `--export-all`.
    #[arg(skip)]
    is_path_implied: bool,
    /// Set for `sbatch`, which prints no extra notes because programs parse its output.
    #[arg(skip)]
    is_sbatch: bool,
    /// Whether `--export-all` skips the variables that describe the Slurm job in which this command
    /// runs.
    #[arg(skip)]
    skips_slurm_job: bool,
    /// Whether `--export-all` skips the variables that look like secrets.
    #[arg(skip)]
    pub skips_secrets: bool,
}

pub struct TaskVariables {
    pub environment: BTreeMap<String, String>,
    /// The names of those that the tasks would also get without `--export-all`.
    pub chosen: BTreeSet<String>,
}

impl PlaceArguments {
    /// Options to run in `folder` as the submitter. `exports` has the items of `sbatch --export`.
    pub fn for_sbatch<'a>(
        folder: PathBuf,
        exports: impl Iterator<Item = &'a str>,
    ) -> PlaceArguments {
        let mut arguments = PlaceArguments {
            here: true,
            cwd: Some(folder),
            is_sbatch: true,
            ..PlaceArguments::default()
        };
        arguments.export(exports);
        arguments
    }

    /// Applies the pool's `--here` default, unless the options name another folder.
    #[must_use]
    pub(crate) fn with_pool_defaults(&self, pool: &Value) -> PlaceArguments {
        let runs_here = batch_types::read_pool(pool)
            .is_ok_and(|pool| pool.metadata.iter().any(|item| item.name == HERE_METADATA_KEY));
        if runs_here { self.here_by_default() } else { self.clone() }
    }

    /// Turns `--here` on, unless the options name another folder.
    #[must_use]
    pub fn here_by_default(&self) -> PlaceArguments {
        PlaceArguments { here: self.here || self.cwd.is_none(), ..self.clone() }
    }

    /// Turns `--export-all` on, unless the user or a script has chosen the variables. Returns
    /// whether it did.
    pub(in crate::submit) fn export_all_by_default(&mut self) -> bool {
        self.is_export_implied = !(self.export_all || self.no_export_all || self.is_sbatch);
        self.export_all |= self.is_export_implied;
        self.is_export_implied
    }

    /// Like [`PlaceArguments::export_all_by_default`], for a task in the submitter's folder on a
    /// cluster that other people run. The secrets stay behind.
    pub(in crate::submit) fn export_for_folder(&mut self) {
        self.is_export_implied_by_folder = self.export_all_by_default();
    }

    /// Passes on only `PATH` and the locale, unless the user has chosen the variables. This is for
    /// a stored job that is shared, or that is not observed and would run again after each login.
    pub(in crate::submit) fn export_path_by_default(&mut self) {
        self.is_path_implied = !(self.export_all || self.no_export_all);
    }

    /// The variables of [`PlaceArguments::export_path_by_default`].
    pub fn implied_variables(&self) -> impl Iterator<Item = (String, String)> {
        own_variables().filter(|(name, _)| self.is_path_implied && is_inherited_variable(name))
    }

    /// The digest that the console gives a job with the same variables, in the order of `--env`.
    /// `environment` is the result of [`PlaceArguments::environment`].
    pub(in crate::submit) fn form_digest(&self, environment: &BTreeMap<String, String>) -> Digest {
        let position = |name: &str| {
            self.variables.iter().position(|variable| variable.split('=').next() == Some(name))
        };
        let mut variables = Vec::from_iter(environment);
        variables.sort_by_cached_key(|(name, _)| position(name));
        form_digest(variables.into_iter(), std::iter::empty())
    }

    /// The variables whose values were typed after `--env`, and may have placeholders.
    pub(in crate::submit) fn typed_variables(&self) -> Vec<EnvironmentSetting> {
        let mut typed: Vec<EnvironmentSetting> = Vec::new();
        for variable in &self.variables[self.exported_count..] {
            typed.retain(|earlier| variable.split('=').next() != Some(&earlier.name));
            if let Some((name, value)) = variable.split_once('=') {
                typed.push(EnvironmentSetting { name: name.to_owned(), value: value.to_owned() });
            }
        }
        typed
    }

    /// Whether `--env` names this variable.
    pub(in crate::submit) fn passes(&self, name: &str) -> bool {
        self.variables.iter().any(|variable| variable.split('=').next() == Some(name))
    }

    /// Whether the tasks get all variables, or the user has asked that they do not.
    pub fn has_chosen_variables(&self) -> bool {
        self.export_all || self.no_export_all
    }

    /// Whether the tasks get the locale without naming its variables.
    pub(in crate::submit) fn inherits_locale(&self) -> bool {
        self.export_all || self.is_path_implied
    }

    /// Whether a stored job gets `PATH` and the locale without asking for them.
    pub(in crate::submit) fn inherits_path(&self) -> bool {
        self.is_path_implied
    }

    pub(in crate::submit) fn prefers_export_all(&self) -> bool {
        self.prefer_export_all
    }

    pub(in crate::submit) fn export_nothing_by_default(&mut self) {
        self.no_export_all = true;
    }

    /// Whether tasks run in the submitter's folder, and thus as the submitter.
    pub fn is_here(&self) -> bool {
        self.here
    }

    /// Whether tasks see local files at their own paths.
    pub fn is_shared(&self) -> bool {
        self.here || self.cwd.is_some()
    }

    /// Sets the working directory, unless the command line has set it.
    pub fn enter(&mut self, folder: &str) {
        if !self.is_shared() {
            self.cwd = Some(folder.into());
        }
    }

    /// Keeps the variables of an enclosing Slurm job from a job that gets its own.
    pub(in crate::submit) fn leave_out_slurm_job(&mut self) {
        self.skips_slurm_job = true;
    }

    /// Keeps the secrets that the user has not named from a job that may run on a remote.
    pub(in crate::submit) fn leave_out_secrets(&mut self) {
        self.skips_secrets = true;
    }

    /// Whether a variable has this value only because `--export-all` has copied it.
    pub(in crate::submit) fn is_inherited(&self, name: &str, value: &str) -> bool {
        let is_named =
            self.variables.iter().any(|variable| variable.split('=').next() == Some(name));
        self.export_all
            && !is_named
            && std::env::var(name).is_ok_and(|own_value| own_value == value)
    }

    /// Returns the variables that a task in a real folder has only by default, which the cluster
    /// never shows.
    ///
    /// Cluster version 19 drops these, so those that it has always got also stay in `environment`.
    pub(in crate::submit) fn take_inherited(
        &self,
        environment: &mut BTreeMap<String, String>,
        chosen: &BTreeSet<String>,
    ) -> Vec<EnvironmentSetting> {
        if !(self.is_export_implied && self.is_shared()) {
            return Vec::new();
        }

        let mut inherited = Vec::new();
        environment.retain(|name, value| {
            if chosen.contains(name) || !self.is_inherited(name, value) {
                return true;
            }
            inherited.push(EnvironmentSetting { name: name.clone(), value: value.clone() });
            !self.is_export_implied_by_folder
        });
        inherited
    }

    /// Finds the variables that a task in a scratch folder has only by default. `environment` is
    /// the result of [`PlaceArguments::environment`].
    pub(in crate::submit) fn find_implied(
        &self,
        environment: &BTreeMap<String, String>,
    ) -> ImpliedVariables {
        if self.is_shared() {
            return ImpliedVariables::default();
        }

        let is_implied = |name: &str| match environment.get(name) {
            Some(value) => self.is_export_implied && self.is_inherited(name, value),
            None => self.implied_variables().any(|(implied, _)| implied == name),
        };
        ImpliedVariables {
            home: is_implied("HOME"),
            user: is_implied("USER"),
            logname: is_implied("LOGNAME"),
            path: is_implied("PATH"),
        }
    }

    /// Applies the items of `sbatch --export`: `ALL`, `NONE`, `NAME` and `NAME=VALUE`. The command
    /// line takes precedence.
    pub fn export<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            match name.to_uppercase().as_str() {
                "ALL" => self.export_all = !self.no_export_all,
                "" | "NONE" | "NIL" => {}
                // As in Slurm, a variable that is not set here is no error.
                _ if !name.contains('=') && std::env::var(name).is_err() => {}
                _ => {
                    self.variables.insert(0, name.to_owned());
                    self.exported_count += 1;
                }
            }
        }
    }

    /// The working directory of a task's process. With `--here`, the process also inherits our
    /// umask.
    pub fn process(&self) -> anyhow::Result<ProcessSettings> {
        Ok(ProcessSettings {
            folder: self.folder()?,
            umask: self.here.then(own_umask),
            checks_tmpdir: self.export_all && std::env::var_os("TMPDIR").is_some(),
            ..ProcessSettings::default()
        })
    }

    /// The values of [`PlaceArguments::collect_variables`].
    pub fn environment(&self, account_key: &str) -> anyhow::Result<BTreeMap<String, String>> {
        Ok(self.collect_variables(account_key)?.environment)
    }

    /// The most variables that a task in the submitter's folder gets, on any cluster.
    pub fn expected_variables(&self) -> anyhow::Result<TaskVariables> {
        let mut place = self.clone();
        place.export_all_by_default();
        place.collect_variables("")
    }

    /// Merges the tasks' variables; later sources win: `--export-all`, `--here`, `--env-file`,
    /// single variables. `account_key` is the account key, which is withheld.
    pub(in crate::submit) fn collect_variables(
        &self,
        account_key: &str,
    ) -> anyhow::Result<TaskVariables> {
        let skips_secrets = self.skips_secrets || self.is_export_implied_by_folder;
        let mut environment = BTreeMap::new();
        let mut left_out = Vec::new();
        if self.export_all {
            let copied = own_variables()
                .filter(|(name, _)| is_exportable(name) || name.starts_with(FUNCTION));
            let copied =
                copied.filter(|(name, _)| !(self.skips_slurm_job && is_job_variable(name)));
            let (secret, copied): (Vec<_>, Vec<_>) = copied.partition(|(name, value)| {
                withhold_credentials::is_credential_variable(name, value, account_key)
            });
            for (name, value) in copied {
                if skips_secrets && variables::is_secret(&name) {
                    left_out.push(name);
                } else {
                    environment.insert(name, value);
                }
            }

            let names = secret.into_iter().map(|(name, _)| name);
            // Lote's own variables are withheld without a note.
            let names: Vec<String> = names.filter(|name| !name.starts_with("LOTE_")).collect();
            if !names.is_empty() && !self.is_sbatch && !self.is_export_implied {
                note!(
                    "--export-all leaves out the variables that give access to the cluster: {}",
                    names.join(", ")
                );
            }
        }

        let mut chosen = BTreeMap::new();
        if self.here {
            chosen.extend(
                own_variables().filter(|(name, _)| ["HOME", "PATH"].contains(&name.as_str())),
            );
        }

        if let Some(file) = &self.env_file {
            let text = text_encoding::read_up_to(file, TEXT_FILE_BYTES_MAX)?;
            let parsed = env_file::parse(&text, |name| std::env::var(name).ok());
            for (name, value) in parsed.with_context(|| format!("--env-file {}", file.display()))? {
                chosen.insert(checked_name(&name)?, value);
            }

            let is_set = |name: &str| std::env::var_os(name).is_some();
            for (name, variable) in env_file::find_unexpanded(&text, is_set) {
                note!(
                    "warning: --env-file does not expand ${name} in the value of {variable}; write \
                     ${{{name}}} to expand it, or put the value in single quotes to keep it as text"
                );
            }
        }

        for variable in &self.variables {
            let (name, value) = match variable.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None => (
                    variable.as_str(),
                    std::env::var(variable).with_context(|| {
                        format!("--env {variable}: this variable is not set in your environment")
                    })?,
                ),
            };
            chosen.insert(checked_name(name)?, value);
        }
        environment.extend(chosen.clone());

        left_out.retain(|name| !environment.contains_key(name));
        left_out.sort();
        let receiver = if self.skips_secrets { "a remote" } else { "the job" };
        let option = if self.is_sbatch { "--export=ALL," } else { "--env " };
        withheld_secrets::report(&left_out, receiver, option);
        Ok(TaskVariables { environment, chosen: chosen.into_keys().collect() })
    }

    pub fn folder(&self) -> anyhow::Result<Option<String>> {
        let folder = match &self.cwd {
            Some(folder) => std::path::absolute(folder)?,
            None if self.here => std::env::current_dir().context("--here")?,
            None => return Ok(None),
        };
        let name =
            folder.to_str().with_context(|| format!("{} is not valid UTF-8", folder.display()))?;
        Ok(Some(name.to_owned()))
    }
}

/// Returns this process's umask, which can be read only by setting it.
fn own_umask() -> u32 {
    let mask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(mask);
    mask.bits()
}

/// The variables of this process that are valid UTF-8.
fn own_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn is_variable_name(name: &str) -> bool {
    let mut letters = name.bytes();
    let has_valid_start =
        letters.next().is_some_and(|first| first.is_ascii_alphabetic() || first == b'_');
    has_valid_start && letters.all(|letter| letter.is_ascii_alphanumeric() || letter == b'_')
}

fn checked_name(name: &str) -> anyhow::Result<String> {
    ensure!(is_variable_name(name), "`{name}` is not a valid variable name");
    Ok(name.to_owned())
}

/// Whether a variable is copied to tasks. Variables that nodes set, or that describe this shell,
/// are not.
fn is_exportable(name: &str) -> bool {
    const SHELL_VARIABLES: [&str; 4] = ["_", "OLDPWD", "PWD", "SHLVL"];
    is_variable_name(name) && !SHELL_VARIABLES.contains(&name) && !name.starts_with("AZ_BATCH_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_come_from_where_they_are_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}# of the studio\r\nexport LICENCE='a b'\r\n\r\nCORES=4\n")
            .unwrap();
        let place = PlaceArguments {
            env_file: Some(file.path().to_owned()),
            variables: vec!["CORES=8".to_owned(), "EMPTY=".to_owned()],
            cwd: Some("/a b".into()),
            ..PlaceArguments::default()
        };
        let found = place.environment("").unwrap();
        let expected = [("CORES", "8"), ("EMPTY", ""), ("LICENCE", "a b")];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let wrong = |variable: &str| {
            PlaceArguments { variables: vec![variable.to_owned()], ..PlaceArguments::default() }
                .environment("")
        };
        assert!(wrong("a-b=1").unwrap_err().to_string().contains("`a-b` is not a valid"));
        assert!(
            wrong("LOTE_SURELY_NOT_SET")
                .unwrap_err()
                .to_string()
                .contains("not set in your environment")
        );
        assert!(!is_exportable("AZ_BATCH_TASK_ID") && !is_exportable("BASH_FUNC_x%%"));
        assert!(is_exportable("VIRTUAL_ENV"));
    }

    #[test]
    fn a_plain_command_needs_no_process() {
        assert_eq!(PlaceArguments::default().process().unwrap(), ProcessSettings::default());
        let there = PlaceArguments { cwd: Some("/x".into()), ..PlaceArguments::default() }
            .process()
            .unwrap();
        assert_eq!(
            there,
            ProcessSettings { folder: Some("/x".to_owned()), ..ProcessSettings::default() }
        );
    }
}
