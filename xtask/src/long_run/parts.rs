//! Divides all tests into the parts of the long run.
//!
//! End-to-end tests are divided by the alphabetical order of their files, so a new file is in a
//! part without being listed. If a part takes too long, add or move a boundary.

use crate::clients::REAL_LAB;
use crate::workspace::{self, root};
use anyhow::Result;

/// The file names at which the second and each later part of `tests/clients` begins.
const CLIENT_BOUNDARIES: &[&str] = &["test_c", "test_d", "test_l", "test_s"];
/// The same for `tests/cluster`, whose tests run one at a time.
const CLUSTER_BOUNDARIES: &[&str] =
    &["test_do", "test_f", "test_fo", "test_ki", "test_mp", "test_sl", "test_slurm_s", "test_t"];

pub struct Part {
    pub name: String,
    pub tests: PartTests,
}

pub enum PartTests {
    Unit,
    /// The simulator, with seeds that depend on the commit.
    NewSeeds,
    /// Client tests with the oldest generation of azure-batch.
    Clients(FileRange),
    /// The client tests that depend on the generation, with the other generations.
    NewerClients,
    Cluster(FileRange),
    ReleasedFolders,
    Lab,
    FuzzAndDeny,
    /// The links in the comments of the Rust code.
    Rustdoc,
}

/// The test files of a folder that sort between two boundaries.
pub struct FileRange {
    /// The folder's name in `tests`.
    folder: &'static str,
    boundaries: &'static [&'static str],
    /// How many of the boundaries are at or before the files.
    position: usize,
}

/// All parts, in the order in which they run.
pub fn all() -> Vec<Part> {
    let part = |name: &str, tests| Part { name: name.to_owned(), tests };

    let mut parts = vec![part("unit", PartTests::Unit), part("new-seeds", PartTests::NewSeeds)];
    parts.extend(divide("clients", CLIENT_BOUNDARIES, PartTests::Clients));
    parts.push(part("newer-clients", PartTests::NewerClients));
    parts.extend(divide("cluster", CLUSTER_BOUNDARIES, PartTests::Cluster));

    parts.push(part("released-folders", PartTests::ReleasedFolders));
    parts.push(part("lab", PartTests::Lab));
    parts.push(part("fuzz-and-deny", PartTests::FuzzAndDeny));
    parts.push(part("rustdoc", PartTests::Rustdoc));
    parts
}

fn divide(
    folder: &'static str,
    boundaries: &'static [&'static str],
    tests: fn(FileRange) -> PartTests,
) -> impl Iterator<Item = Part> {
    (0..=boundaries.len()).map(move |position| Part {
        name: format!("{folder}-{}", position + 1),
        tests: tests(FileRange { folder, boundaries, position }),
    })
}

impl FileRange {
    /// The arguments of pytest. They name the other files, because `conftest.py` cannot leave out a
    /// file that is selected by its name.
    pub fn selection(&self) -> Result<Vec<String>> {
        let mut others = workspace::file_names(&root().join("tests").join(self.folder))?;
        others.retain(|name| is_test_file(name) && (name == REAL_LAB || !self.contains(name)));
        Ok(others.iter().map(|name| format!("--ignore={name}")).collect())
    }

    fn contains(&self, name: &str) -> bool {
        self.boundaries.iter().filter(|boundary| **boundary <= name).count() == self.position
    }
}

/// Whether pytest collects a file of this name.
fn is_test_file(name: &str) -> bool {
    name.strip_suffix(".py")
        .is_some_and(|stem| stem.starts_with("test_") || stem.ends_with("_test"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::{self, SourceFile};

    fn runs_file(part: &Part, path: &str) -> bool {
        match &part.tests {
            PartTests::Clients(range) | PartTests::Cluster(range) => {
                let name = path.strip_prefix(&format!("tests/{}/", range.folder));
                name.is_some_and(|name| {
                    !range.selection().unwrap().contains(&format!("--ignore={name}"))
                })
            }
            PartTests::Lab => path == format!("tests/clients/{REAL_LAB}"),
            _ => false,
        }
    }

    #[test]
    fn every_test_file_of_the_repository_is_in_exactly_one_part() {
        for SourceFile { path, .. } in sources::read_all().unwrap() {
            if path.rsplit('/').next().is_some_and(is_test_file) {
                let count = all().iter().filter(|part| runs_file(part, &path)).count();
                assert_eq!(count, 1, "{path} is in {count} parts of the long run");
            }
        }
    }
}
