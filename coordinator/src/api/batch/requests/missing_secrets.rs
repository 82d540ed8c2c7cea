//! Fills in missing secrets. Responses never show secrets, so a body that a client reads and sends
//! back lacks them.

use serde_json::Value;
use std::borrow::Cow;

const REGISTRIES: &str = "virtualMachineConfiguration/containerConfiguration/containerRegistries";
/// Maximum number of user accounts, registries or mounts that are examined.
const ITEMS_MAX: usize = 100;

/// Inserts placeholders for the secrets that the schema requires in the pool at the JSON pointer
/// `pool_pointer`. Secrets of users and mounts are never used or stored. Registry passwords are
/// stored, so set `include_registries` only if the request cannot change them.
pub fn insert_placeholders<'a>(
    bytes: &'a [u8],
    pool_pointer: &str,
    include_registries: bool,
) -> Cow<'a, [u8]> {
    let parsed = serde_json::from_slice::<Value>(super::strip_bom(bytes)).ok();
    let Some(mut body) = parsed.filter(|body| body.pointer(pool_pointer).is_some()) else {
        return bytes.into();
    };

    let mut fill = |path: &str, secret: &str, required_sibling: &str| {
        let object =
            body.pointer_mut(&format!("{pool_pointer}/{path}")).and_then(Value::as_object_mut);
        if let Some(object) = object.filter(|object| object.contains_key(required_sibling)) {
            object.entry(secret).or_insert_with(|| "unchanged".into());
        }
    };

    if include_registries {
        fill("startTask/containerSettings/registry", "password", "username");
        (0..ITEMS_MAX)
            .for_each(|index| fill(&format!("{REGISTRIES}/{index}"), "password", "username"));
    }

    for index in 0..ITEMS_MAX {
        fill(&format!("userAccounts/{index}"), "password", "name");
        fill(&format!("mountConfiguration/{index}/cifsMountConfiguration"), "password", "username");
        fill(
            &format!("mountConfiguration/{index}/azureFileShareConfiguration"),
            "accountKey",
            "accountName",
        );
    }

    serde_json::to_vec(&body).map_or(bytes.into(), Cow::Owned)
}
