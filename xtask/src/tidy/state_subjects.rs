//! Keeps the subjects of the replicated state in their order: each imports only the subjects below
//! it and the modules that all of them share, and none knows `Cluster`.
//!
//! That no other file touches a subject's tables needs no rule, because their fields are private.

use super::import_cycles::Modules;
use crate::sources::SourceFile;

const SOURCE_DIR: &str = "coordinator/core/src/";

/// The subjects' modules, lowest first.
const SUBJECTS: [&str; 12] = [
    "state/subjects/clock",
    "state/subjects/counters",
    "state/subjects/operations",
    "state/subjects/accounts",
    "state/blobs",
    "state/subjects/hosts",
    "state/subjects/members",
    "state/subjects/tasks",
    "state/subjects/pools",
    "state/subjects/jobs",
    "state/subjects/schedules",
    "state/subjects/usage",
];

/// What every subject may import: plain data, the forms of rows and commands, and the language of
/// autoscale formulas.
const SHARED_MODULES: [&str; 15] = [
    "autoscale",
    "state/applying/apply_context",
    "state/applying/stored_message",
    "state/cluster_version",
    "state/collections",
    "state/command",
    "state/events",
    "state/persistence/digest_writer",
    "state/persistence/keys",
    "state/persistence/spec_rows",
    "state/persistence/stored_row",
    "state/persistence/write_batch",
    "state/records",
    "state/reply",
    "state/stored_formats",
];

/// The parent of the subjects, which has their common helpers.
const PARENT: &str = "state/subjects";

pub fn check(files: &[SourceFile]) -> Vec<String> {
    let modules = Modules::read(files, SOURCE_DIR);
    let mut complaints = Vec::new();

    for (module, imports) in modules.imports() {
        let module = module.join("/");
        let Some(rank) = rank_of(&module) else {
            if module != PARENT && is_within(&module, PARENT) {
                complaints.push(format!(
                    "{SOURCE_DIR}{module}.rs: its subject has no place in the order of `SUBJECTS` \
                     (xtask/src/tidy/state_subjects.rs)"
                ));
            }
            continue;
        };

        let imports = imports.iter().map(|import| import.join("/"));
        for import in imports.filter(|import| !may_import(rank, import)) {
            complaints.push(format!(
                "{SOURCE_DIR}{module}.rs: imports `{}`, which lies above this subject; move the \
                 code that needs both into a rule",
                import.replace('/', "::")
            ));
        }
    }
    complaints
}

fn may_import(rank: usize, import: &str) -> bool {
    match rank_of(import) {
        Some(imported_rank) => imported_rank <= rank,
        None => import == PARENT || SHARED_MODULES.iter().any(|shared| is_within(import, shared)),
    }
}

/// The position in the order of the subject to which a module belongs.
fn rank_of(module: &str) -> Option<usize> {
    SUBJECTS.iter().position(|subject| is_within(module, subject))
}

fn is_within(module: &str, parent: &str) -> bool {
    module.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The complaints about a state with one further module, each up to its first comma.
    fn complaints(name: &str, text: &str) -> Vec<String> {
        let modules = [
            ("state", "pub use cluster::Cluster;\npub use records::*;"),
            ("state/cluster", ""),
            ("state/records", ""),
            ("state/subjects", ""),
            ("state/subjects/hosts", ""),
            ("state/subjects/pools", ""),
            ("state/subjects/jobs", ""),
            (name, text),
        ];
        let files = modules.map(|(name, text)| SourceFile {
            path: format!("{SOURCE_DIR}{name}.rs"),
            text: text.to_owned(),
        });

        let shorten = |complaint: &String| {
            let first_clause = complaint.split(',').next().unwrap_or_default();
            first_clause.trim_start_matches(SOURCE_DIR).to_owned()
        };
        check(&files).iter().map(shorten).collect()
    }

    #[test]
    fn a_subject_may_import_those_below_it_and_the_shared_modules() {
        let text = "use super::Pools;\n\
                    use crate::state::records::NodeRecord;\n\
                    use crate::state::subjects::{ensure, hosts::Hosts};\n\
                    pub(in crate::state) fn grant() {}";

        assert_eq!(complaints("state/subjects/pools/nodes", text), [""; 0]);
    }

    #[test]
    fn a_subject_may_not_import_one_above_it() {
        let text = "fn grant(jobs: &super::super::jobs::Jobs) {}";

        assert_eq!(
            complaints("state/subjects/pools/nodes", text),
            ["state/subjects/pools/nodes.rs: imports `state::subjects::jobs`"]
        );
    }

    #[test]
    fn a_subject_may_not_import_the_cluster_through_a_reexport() {
        assert_eq!(
            complaints("state/subjects/pools/nodes", "use crate::state::Cluster;"),
            ["state/subjects/pools/nodes.rs: imports `state::cluster`"]
        );
    }

    #[test]
    fn a_new_subject_needs_a_place_in_the_order() {
        let complaints = complaints("state/subjects/licences", "");

        assert_eq!(complaints.len(), 1);
        assert!(complaints[0].contains("licences.rs: its subject has no place"), "{complaints:?}");
    }
}
