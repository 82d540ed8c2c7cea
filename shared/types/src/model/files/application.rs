//! Applications and their packages (`files-and-storage.md` §8).

use crate::model::ids::{ApplicationId, PackageVersion};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The container for the account's package zips.
pub const APPLICATIONS_CONTAINER: &str = "lote-applications";

/// A reference to a package that a pool or task needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackageReference {
    pub application: ApplicationId,
    /// The package's version; `None` means the application's default version at the time when the
    /// package is installed on a node.
    pub version: Option<PackageVersion>,
}

impl fmt::Display for PackageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Some(version) => write!(f, "{}:{version}", self.application),
            None => write!(f, "{}", self.application),
        }
    }
}

impl PackageReference {
    /// The names of the environment variable with the package's path: with the ids as written, and
    /// in lower case if that differs.
    pub fn variables(&self) -> Vec<String> {
        let ids = match &self.version {
            Some(version) => format!("{}_{version}", self.application),
            None => self.application.to_string(),
        };
        let name =
            |ids: &str| format!("AZ_BATCH_APP_PACKAGE_{}", ids.replace(['.', '-', '#'], "_"));

        let mut names = vec![name(&ids)];
        let lower = name(&ids.to_ascii_lowercase());
        if lower != names[0] {
            names.push(lower);
        }
        names
    }
}

/// The directory of an application version, relative to a node's root.
pub fn package_directory(application: &ApplicationId, version: &PackageVersion) -> String {
    format!("applications/{}/{}", application.folded(), version.folded())
}

/// The blob name of a package's zip.
pub fn blob_name(application: &ApplicationId, version: &PackageVersion) -> String {
    format!("{}/{}.zip", application.folded(), version.folded())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(application: &str, version: Option<&str>) -> PackageReference {
        PackageReference {
            application: ApplicationId::new(application).unwrap(),
            version: version.map(|version| PackageVersion::new(version).unwrap()),
        }
    }

    #[test]
    fn variables_are_named_as_the_service_does() {
        assert_eq!(
            reference("blender", Some("2.7")).variables(),
            ["AZ_BATCH_APP_PACKAGE_blender_2_7"]
        );
        assert_eq!(reference("blender", None).variables(), ["AZ_BATCH_APP_PACKAGE_blender"]);
        let both = reference("Agent-linux-x64", Some("1.1.46.0")).variables();
        let expected = [
            "AZ_BATCH_APP_PACKAGE_Agent_linux_x64_1_1_46_0",
            "AZ_BATCH_APP_PACKAGE_agent_linux_x64_1_1_46_0",
        ];
        assert_eq!(both, expected);
    }

    #[test]
    fn versions_cannot_leave_their_directory() {
        for bad in ["..", ".", ".1", "a/b", "", "1 2"] {
            assert!(PackageVersion::new(bad).is_err(), "{bad}");
        }
        assert!(PackageVersion::new("1.0.0-rc_1").is_ok());
        assert!(ApplicationId::new("a.b").is_err());
    }
}
