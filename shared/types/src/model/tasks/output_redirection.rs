//! Where the output of a task goes, if not into the task's directory.

use crate::model::extra_properties::ExtraProperties;
use serde::{Deserialize, Serialize};

/// The placeholder for the host name in paths.
const HOST_PLACEHOLDER: &str = "%N";

/// A task's `outputTo` property: the user's files to which stdout and stderr are redirected. A
/// stream without a path stays in the task's directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutputTo {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    /// The file for standard error; may be the same file as `stdout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// Whether to append to the files; otherwise each attempt truncates them.
    pub append: bool,
}

impl OutputTo {
    pub const MEMBER: &str = "outputTo";

    pub fn of(properties: &ExtraProperties) -> Option<OutputTo> {
        properties.get::<OutputTo>(OutputTo::MEMBER).filter(|to| to.paths().next().is_some())
    }

    /// The output paths, without duplicates.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        let stderr = self.stderr.as_ref().filter(|stderr| self.stdout.as_ref() != Some(*stderr));
        self.stdout.iter().chain(stderr).map(String::as_str)
    }

    /// Describes for display where each stream goes.
    pub fn describe(&self) -> String {
        match (&self.stdout, &self.stderr) {
            (Some(stdout), Some(stderr)) if stdout == stderr => {
                format!("its output goes to {stdout}")
            }
            (Some(stdout), Some(stderr)) => {
                format!("its standard output goes to {stdout} and its standard error to {stderr}")
            }
            (Some(stdout), None) => format!("its standard output goes to {stdout}"),
            (None, Some(stderr)) => format!("its standard error goes to {stderr}"),
            (None, None) => "its output is kept with the task".to_owned(),
        }
    }

    /// Applies `change` to each path.
    #[must_use]
    pub fn map(self, change: impl Fn(String) -> String) -> OutputTo {
        let OutputTo { stdout, stderr, append } = self;
        OutputTo { stdout: stdout.map(&change), stderr: stderr.map(&change), append }
    }

    /// Replaces the host placeholder in the paths with this host name.
    #[must_use]
    pub fn on(self, host: &str) -> OutputTo {
        self.map(|path| path.replace(HOST_PLACEHOLDER, host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_those_of_the_host() {
        let of = |text: &str| OutputTo::of(&ExtraProperties::from(text));
        let to =
            of(r#"{"outputTo": {"stdout": "/x/%N.out", "stderr": "/x/%N.out"}}"#).unwrap().on("n1");
        assert_eq!(to.paths().collect::<Vec<_>>(), ["/x/n1.out"]);
        assert!(!to.append);
        assert_eq!(to.describe(), "its output goes to /x/n1.out");
        let apart = of(r#"{"outputTo": {"stderr": "/e", "append": true}}"#).unwrap();
        assert_eq!((apart.paths().collect::<Vec<_>>(), apart.append), (vec!["/e"], true));
        assert_eq!(of(r#"{"outputTo": {}}"#), None);
        assert_eq!(of(""), None);
    }
}
