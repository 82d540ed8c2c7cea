//! The part of a stored job's fingerprints that only the submitter's machine knows: variables, sent
//! files, and the local programs and scripts that the command names.
//!
//! The guess at those programs is frozen, including [`find_script`]: hashing more or fewer files
//! would make unchanged jobs run again after an upgrade. An observed job needs it only to send
//! scripts, and for the tasks that cannot be observed.

pub mod locale;
mod named_paths;
pub(super) mod replaced_files;

use self::locale::InheritedLocale;
use crate::local_programs;
use crate::submit::LocalJob;
use crate::submit::expansion::task_command::CommandWithFiles;
use crate::submit::lists;
use crate::submit::options::place_options::PlaceArguments;
use crate::submit::own_code::OwnCode;
use lote_api::stored_jobs::local_facts::LocalFacts;
use lote_api::stored_jobs::recipe::SentFiles;
use lote_files::find_script::{find_filter_scripts, find_script};
use lote_files::sent_files::FileSource;
use lote_files::snapshot::missing_program::is_executable;
use lote_files::snapshot::project::{ComparedFiles, ProjectListing};
use lote_files::snapshot::python_environments::normalize;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::parse::shell;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

const SHELL_OPERATORS: [char; 8] = [';', '|', '&', '(', ')', '<', '>', '`'];

/// The programs and scripts that a command names, as far as they are files on this machine.
#[derive(Debug, Default, PartialEq, Eq)]
struct LocalPrograms {
    /// These are below the current folder, so they have to be sent with the job.
    relative: BTreeSet<PathBuf>,
    /// Tasks find these at the same path.
    absolute: BTreeSet<PathBuf>,
}

impl LocalPrograms {
    /// `texts` are the words of a command, or lines of shell. `search_path` is the `PATH` that the
    /// tasks get from this machine.
    fn find<'a>(texts: impl Iterator<Item = &'a str>, search_path: Option<&str>) -> LocalPrograms {
        let words: Vec<String> = texts.flat_map(split_words).collect();
        let mut programs = LocalPrograms::default();

        for (index, word) in words.iter().enumerate() {
            // A file that is merely an argument may be one that the command writes.
            let script = find_script(&words[index..]).filter(|script| *script != Path::new(word));
            let program = if word.contains('/') {
                Some(PathBuf::from(word)).filter(|file| is_executable(file))
            } else {
                search_path.and_then(|folders| find_in_search_path(word, folders))
            };

            for file in script.map(Path::to_owned).into_iter().chain(program) {
                programs.add(file);
            }
            // A script with an absolute path would change the digest of a job that has worked.
            for file in find_filter_scripts(&words[index..]) {
                if file.is_relative() {
                    programs.add(file.to_owned());
                }
            }
        }
        programs
    }

    fn add(&mut self, file: PathBuf) {
        if !file.is_file() || file.components().any(|part| part == Component::ParentDir) {
            return;
        }
        if file.is_absolute() { &mut self.absolute } else { &mut self.relative }.insert(file);
    }
}

/// All local programs and scripts that the words of a command, or lines of shell, name.
pub fn find_programs<'a>(
    texts: impl Iterator<Item = &'a str>,
    search_path: Option<&str>,
) -> Vec<PathBuf> {
    let programs = LocalPrograms::find(texts, search_path);
    programs.relative.into_iter().chain(programs.absolute).collect()
}

fn find_in_search_path(program: &str, search_path: &str) -> Option<PathBuf> {
    let folders = search_path.split(':').map(Path::new).filter(|folder| folder.is_absolute());
    folders.map(|folder| folder.join(program)).find(|file| is_executable(file))
}

/// Splits a text roughly as a shell would, also inside quoted substitutions. The name of an
/// existing file stays whole.
pub(super) fn split_words(text: &str) -> Vec<String> {
    if Path::new(text).is_file() {
        return vec![text.to_owned()];
    }

    let quoted = shell::split(text).unwrap_or_else(|| vec![text.to_owned()]);
    let mut words = Vec::new();
    for part in quoted.iter().flat_map(|word| word.split(SHELL_OPERATORS)) {
        if Path::new(part).is_file() {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

#[derive(Default)]
pub struct LocalDigest {
    pub digest: Digest,
    /// Covers the programs of an observed job, which `digest` leaves out.
    pub programs: Digest,
    pub files: LocalFiles,
    /// It gets a digest of its own when it is sent.
    pub project: Option<ProjectListing>,
}

/// What a stored job has from this machine.
#[derive(Default)]
pub struct LocalFiles {
    pub sent: SentFiles,
    pub code: OwnCode,
    pub project: Option<ComparedFiles>,
    pub facts: LocalFacts,
    /// Only a stage of `lote make` that is not observed has this.
    pub locale: Option<InheritedLocale>,
}

/// Returns the job's digest. Adds the variables that the job inherits to those that the user has
/// passed, and the programs that have to be sent to the other files, except those that inputs have
/// [`replaced`](replaced_files). Blocks.
pub(super) fn prepare(
    job: &LocalJob,
    place: &PlaceArguments,
    code: &[String],
    replaced: &BTreeSet<String>,
    environment: &mut BTreeMap<String, String>,
    command: &mut CommandWithFiles,
) -> anyhow::Result<LocalDigest> {
    let is_observed = job.observed.is_some();
    let mut passed = environment.clone();
    passed.retain(|name, value| !(is_observed && place.is_inherited(name, value)));
    let mut hasher = DigestHasher::default();
    hasher.add_digest(Digest::of(passed.iter().flat_map(|(name, value)| [name, value])));
    let form_digest = place.form_digest(&passed);

    let locale = InheritedLocale::add_to(environment, place);
    let locale = locale.filter(|_| job.stage.is_some() && !is_observed);
    let inherited_locale = if is_observed {
        locale::keep_if_missing(environment, place, job.earlier_locale.as_ref())
    } else {
        locale.as_ref().map(|locale| locale.variables.clone())
    };

    let project = list_project(job, code, environment, command)?;
    if let Some(project) = &project {
        project.add_variables(environment);
        if is_observed {
            // After writing bytecode, Python lists the folder again, unlike any import.
            environment.entry("PYTHONDONTWRITEBYTECODE".to_owned()).or_insert("1".to_owned());
        }
    }
    let is_in_project = |path: &Path| project.as_ref().is_some_and(|project| project.has(path));

    let search_path = environment.get("PATH").map(String::as_str);
    let programs = LocalPrograms::find(code.iter().map(String::as_str), search_path);
    if let Some(container) = job.inputs.earlier_files() {
        hasher.add(container);
    } else {
        programs.relative.iter().try_for_each(|file| command.files.add(file))?;
    }

    // A copy of a guessed program would lack what surrounds it, such as its virtualenv.
    let is_requested = |path: &Path| {
        job.files.files.iter().any(|file| normalize(path).starts_with(normalize(file)))
    };
    command.files.by_name.retain(|name, source| match source {
        FileSource::File(_) if replaced.contains(name) => false,
        FileSource::File(path) => !is_in_project(path) || is_requested(path),
        FileSource::Text(_) | FileSource::Sent(..) => true,
    });
    let checksums = command.files.checksums()?;
    hasher.add_digest(Digest::of(checksums.iter().flat_map(|(name, md5)| [name.as_bytes(), md5])));

    let has_local_code = project.is_some()
        || job.inputs.earlier_files().is_some()
        || !checksums.is_empty()
        || (!programs.absolute.is_empty() && !is_observed);
    let mut facts = LocalFacts {
        form_digest: (!has_local_code).then_some(form_digest),
        locale: inherited_locale,
        ..LocalFacts::default()
    };

    // A container has the programs of its image.
    let mut programs_hasher = DigestHasher::default();
    for program in programs.absolute.iter().filter(|_| !job.tasks.has_image) {
        if is_in_project(program) {
            continue;
        }

        let checksum = local_programs::checksum(program)?;
        if is_observed {
            programs_hasher.add(&checksum);
            continue;
        }

        hasher.add(&checksum);
        // Other machines rightly have other versions of the system's programs.
        let Some(path) = program.to_str() else { continue };
        if is_sendable_folder(program) {
            facts.programs.insert(path.to_owned(), Digest::of([checksum]));
        } else if job.stage.is_some() {
            facts.system_programs.insert(path.to_owned(), Digest::of([checksum]));
        }
    }
    if job.stage.is_some() && job.settings.dry_run && !is_observed {
        note_programs(job, &programs, search_path.is_some());
    }

    let sent_paths = command.files.by_name.values().filter_map(|source| match source {
        FileSource::File(path) => Some(path),
        FileSource::Text(_) | FileSource::Sent(..) => None,
    });
    let code = OwnCode {
        texts: code.to_vec(),
        files: sent_paths.cloned().collect(),
        passed_variables: passed.into_keys().collect(),
        ..OwnCode::default()
    };

    let sent = checksums.into_iter().map(|(name, md5)| (name, Digest::of([md5]))).collect();
    let files = LocalFiles { sent, code, project: None, facts, locale };
    Ok(LocalDigest { digest: hasher.finish(), programs: programs_hasher.finish(), files, project })
}

/// Names the programs that a stage compares, and those that a user may wrongly expect it to.
fn note_programs(job: &LocalJob, programs: &LocalPrograms, has_search_path: bool) {
    let list = |paths: Vec<&PathBuf>| {
        one_line(&Vec::from_iter(paths.iter().map(|path| path.to_string_lossy())).join(", "))
    };
    // A container has the programs of its image.
    let has_image = job.tasks.has_image;

    let absolute = programs.absolute.iter().filter(|_| !has_image);
    let compared = list(programs.relative.iter().chain(absolute).collect());
    note!("compared programs: {}", if compared.is_empty() { "none" } else { &compared });

    if !has_search_path && !has_image {
        let own_path = std::env::var("PATH").ok();
        let named =
            LocalPrograms::find(job.tasks.shell_line.as_deref().into_iter(), own_path.as_deref());
        let others = list(named.absolute.difference(&programs.absolute).collect());
        if !others.is_empty() {
            note!("tasks use their machine's PATH, so Lote does not notice a change of {others}");
        }
    }
}

fn list_project(
    job: &LocalJob,
    code: &[String],
    environment: &BTreeMap<String, String>,
    command: &CommandWithFiles,
) -> anyhow::Result<Option<ProjectListing>> {
    if !job.snapshot.has_project() {
        return Ok(None);
    }

    let program = if command.start.is_script() { None } else { command.command.first() };
    let mut named = Vec::from_iter(named_paths::find(code, environment));
    named.extend(environment.values().flat_map(std::env::split_paths));
    named.extend(std::env::var_os("PATH").iter().flat_map(std::env::split_paths));

    let lists = lists::list_files(&job.tasks.command).map(Path::new).chain(job.tasks.list_file());
    let lists: Vec<&Path> = lists.collect();
    let inputs: Vec<&Path> = job.inputs.local_files.iter().map(Path::new).collect();
    ProjectListing::new(&job.snapshot, program.map(String::as_str), &named, &lists, &inputs)
        .map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn programs_and_scripts_are_found_but_not_the_files_that_they_write() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for (name, mode) in [
            ("tool", 0o755),
            ("my tool", 0o755),
            ("inner", 0o755),
            ("fit.py", 0o644),
            ("log", 0o644),
        ] {
            std::fs::write(at(name), name).unwrap();
            std::fs::set_permissions(at(name), PermissionsExt::from_mode(mode)).unwrap();
        }

        let root = folder.path().to_str().unwrap();
        let line = format!(
            "tool {{}}|'{root}/my tool' \"$(inner -v)\"; python3 -u {root}/fit.py >>{root}/log"
        );
        let found = LocalPrograms::find(["bash", "-c", &line].into_iter(), Some(root));
        assert_eq!(found.absolute, ["tool", "my tool", "inner", "fit.py"].map(at).into());

        let without_path = LocalPrograms::find([line.as_str()].into_iter(), None);
        assert_eq!(without_path.absolute, ["my tool", "fit.py"].map(at).into());
    }
}
