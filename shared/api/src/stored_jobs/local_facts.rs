//! What only the submitter's machine knows about a stored job, beyond its digest. No fingerprint
//! covers it. The recipe keeps it, so that Lote can warn about changes that stamps miss.

use lote_types::model::files::result_stamp::{Digest, ListId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LocalFacts {
    /// The [`form_digest`] of the job, unless the job has local code, which that digest misses. A
    /// job that was last submitted with this digest keeps it.
    pub form_digest: Option<Digest>,
    pub programs: LocalPrograms,
    pub division: Option<Division>,
    /// In the request that saves the recipe, the plan's member of this name.
    pub task_divisions: Vec<Digest>,
    /// Only `lote make` sends this. It asks for a plan with a `check`.
    pub origin: Option<StageOrigin>,
    /// Whether `origin` replaces the one that the job has, because that folder is gone.
    pub adopts_name: bool,
    /// Whether the client performs the moves of [`super::aside`]. This and the following members
    /// come only from `lote make`.
    pub sets_aside: bool,
    /// Whether the plan also sets aside the results that would otherwise stay until the job ends,
    /// because a task has failed to store a file under one of their names.
    pub frees_names: bool,
    /// In the request that saves the recipe, the `cutoff` of the plan's moves.
    pub aside_cutoff: u64,
    /// Like `programs`, for those of the system. They only let a rerun name its cause.
    pub system_programs: LocalPrograms,
    /// Set if the tasks inherit a locale.
    pub locale: Option<Locale>,
    /// The stages whose delivered folders have some of the job's local files.
    pub delivered_stages: BTreeSet<String>,
    /// The values of the tasks that `lote make --skip-failed` skips. It saves the recipe a second
    /// time for these, when the job has ended.
    pub skipped: BTreeSet<Digest>,
    /// The lists that the client has found outdated. Without this, its last saved check counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outdated_lists: Option<BTreeSet<ListId>>,
}

/// The values of `LANG`, `LANGUAGE` and the variables that begin with `LC_`.
pub type Locale = BTreeMap<String, String>;

/// Where `lote make` was run. A job's name belongs to that place for as long as the job exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageOrigin {
    /// The machine's host name.
    pub machine: String,
    pub folder: String,
}

impl LocalFacts {
    pub fn is_empty(&self) -> bool {
        *self == LocalFacts::default()
    }
}

/// The checksums of the programs that a job's digest covers, by their paths. It has neither those
/// that are sent with the job, nor those of the system.
pub type LocalPrograms = BTreeMap<String, Digest>;

/// How a script that reads Slurm's array variables may divide its work among the tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Division {
    /// Covers the count and the bounds of the array, as far as the script names them.
    pub bounds: Digest,
    /// Whether the script reads the number of a task in a list. A resumed task keeps its number,
    /// while a fresh run would number the tasks by their positions.
    pub uses_list_numbers: bool,
}

/// The digest that the console gives a job. It is a stored format, and differs from the digest of
/// the command, because the console cannot hash local programs.
pub fn form_digest<'a>(
    variables: impl Iterator<Item = (&'a String, &'a String)>,
    sent_containers: impl Iterator<Item = &'a String>,
) -> Digest {
    Digest::of(variables.flat_map(|(name, value)| [name, value]).chain(sent_containers))
}

/// Whether a stored job of a personal queue inherits this variable. No digest covers it then.
pub fn is_inherited_variable(name: &str) -> bool {
    ["PATH", "LANG", "LANGUAGE"].contains(&name) || name.starts_with("LC_")
}
