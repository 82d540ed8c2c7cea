//! Fills in missing secrets. Responses never show secrets, so a body that a client reads and sends
//! back lacks them.

use serde_json::Value;
use std::borrow::Cow;

const REGISTRIES: &str = "virtualMachineConfiguration/containerConfiguration/containerRegistries";
/// Maximum number of user accounts, registries or mounts that are examined.
const ITEMS_MAX: usize = 100;

/// Inserts placeholders for the secrets that the schema requires in the pool at the JSON pointer
/// `pool`. Secrets of users and mounts are never used or stored. Registry passwords are stored, so
/// set `registries_too` only if the request cannot change them.
pub fn fill<'a>(bytes: &'a [u8], pool: &str, registries_too: bool) -> Cow<'a, [u8]> {
    let parsed = serde_json::from_slice::<Value>(super::without_mark(bytes)).ok();
    let Some(mut body) = parsed.filter(|body| body.pointer(pool).is_some()) else {
        return bytes.into();
    };

    let mut fill = |place: &str, secret: &str, goes_with: &str| {
        let object = body.pointer_mut(&format!("{pool}/{place}")).and_then(Value::as_object_mut);
        if let Some(object) = object.filter(|object| object.contains_key(goes_with)) {
            object.entry(secret).or_insert_with(|| "unchanged".into());
        }
    };

    if registries_too {
        fill("startTask/containerSettings/registry", "password", "username");
        (0..ITEMS_MAX).for_each(|at| fill(&format!("{REGISTRIES}/{at}"), "password", "username"));
    }

    for at in 0..ITEMS_MAX {
        fill(&format!("userAccounts/{at}"), "password", "name");
        fill(&format!("mountConfiguration/{at}/cifsMountConfiguration"), "password", "username");
        fill(
            &format!("mountConfiguration/{at}/azureFileShareConfiguration"),
            "accountKey",
            "accountName",
        );
    }

    serde_json::to_vec(&body).map_or(bytes.into(), Cow::Owned)
}
