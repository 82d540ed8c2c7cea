//! The management route that lists VM sizes. Scripts search the list for Azure's exact spelling.

use super::{ManagementCall, ManagementResponse, accounts};
use crate::api::error::Error;
use lote_core::scheduling::Catalogue;
use serde_json::json;

/// Lists the VM sizes that have the same cores and memory as on Azure. Any other size name is
/// accepted too.
pub(super) fn list(context: &ManagementCall<'_>) -> Result<ManagementResponse, Error> {
    let catalogue = Catalogue::common();

    let mut sizes = Vec::new();
    for key in catalogue.names() {
        let AzureNames { size: name, family } = AzureNames::of(key);
        if !accounts::matches_filter(context, &[("familyName", &family), ("name", &name)])? {
            continue;
        }

        let size = catalogue.size(key);
        let gib = size.memory_mib as f64 / 1024.0;
        sizes.push(json!({
            "name": name,
            "familyName": family,
            "capabilities": [
                { "name": "vCPUs", "value": size.cores.to_string() },
                { "name": "MemoryGB", "value": gib.to_string() },
            ],
        }));
    }
    Ok(ManagementResponse::ok(json!({ "value": sizes })))
}

/// How Azure spells a size, and the family under which it counts that size's quota.
struct AzureNames {
    size: String,
    family: String,
}

impl AzureNames {
    /// `key` is a name of the catalogue. `standard_d2s_v3` has the series D, the number 2, the
    /// feature `s` and the version `v3`.
    fn of(key: &str) -> AzureNames {
        let name = key.trim_start_matches("standard_");
        let series_length = name.find(|letter: char| letter.is_ascii_digit()).unwrap_or(0);
        let (series, rest) = name.split_at(series_length);
        let series = series.to_ascii_uppercase();

        let without_number = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let (features, version) = without_number.split_once('_').unwrap_or((without_number, ""));
        AzureNames {
            size: format!("Standard_{series}{rest}"),
            family: format!("standard{series}{}{version}Family", features.to_ascii_uppercase()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_families_are_spelt_as_on_azure() {
        for (size, family) in [
            ("Standard_A1_v2", "standardAv2Family"),
            ("Standard_D16s_v3", "standardDSv3Family"),
            ("Standard_DS1_v2", "standardDSv2Family"),
            ("Standard_B2s", "standardBSFamily"),
        ] {
            let names = AzureNames::of(&size.to_ascii_lowercase());
            assert_eq!((names.size.as_str(), names.family.as_str()), (size, family));
        }
    }
}
