//! The answer of `GET /lote/applications`, and how users name a package.

use lote_types::model::{ApplicationId, PackageReference, PackageVersion};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApplicationList {
    pub applications: Vec<ApplicationSummary>,
    /// Where the caller uploads packages. Early releases have only the account's container.
    pub container: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApplicationSummary {
    pub id: String,
    pub display_name: Option<String>,
    pub owner: Option<String>,
    pub allow_updates: bool,
    pub default_version: Option<String>,
    pub packages: Vec<PackageSummary>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PackageSummary {
    pub version: String,
    pub last_activation_time: String,
    pub container: Option<String>,
}

/// Parses `NAME` or `NAME:VERSION`.
pub fn parse_reference(text: &str) -> Result<PackageReference, String> {
    let (name, version) = match text.split_once(':') {
        Some((name, version)) => (name, Some(version)),
        None => (text, None),
    };

    let invalid = |error| format!("`{text}` is not of the form NAME or NAME:VERSION: {error}");
    Ok(PackageReference {
        application: ApplicationId::new(name).map_err(invalid)?,
        version: version.map(PackageVersion::new).transpose().map_err(invalid)?,
    })
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ActivationRequest {
    #[serde(default)]
    pub is_default: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationSettingsRequest {
    pub display_name: Option<String>,
    pub allow_updates: Option<bool>,
    pub default_version: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_read_as_it_is_shown() {
        for text in ["blender", "blender:2.8"] {
            assert_eq!(parse_reference(text).unwrap().to_string(), text);
        }
        for text in ["", ":1", "a:", "a:1:2", "a b"] {
            assert!(parse_reference(text).is_err(), "{text}");
        }
    }
}
