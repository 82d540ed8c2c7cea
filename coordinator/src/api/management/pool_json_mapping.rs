//! Converts a pool between the JSON of the management interface and that of the Azure Batch API.
//! Pure.

use crate::api::batch::requests::remove_secrets;
use crate::api::batch::schema::{PropertyType, schema};
use crate::api::error::Error;
use serde_json::{Map, Value, json};

/// Properties that have the same position in both interfaces.
const SHARED_PROPERTIES: [&str; 13] = [
    "applicationLicenses",
    "displayName",
    "metadata",
    "mountConfiguration",
    "networkConfiguration",
    "resourceTags",
    "startTask",
    "targetNodeCommunicationMode",
    "taskSchedulingPolicy",
    "taskSlotsPerNode",
    "upgradePolicy",
    "userAccounts",
    "vmSize",
];
/// Read-only properties, which clients may send back.
const READ_ONLY_PROPERTIES: [&str; 10] = [
    "allocationState",
    "allocationStateTransitionTime",
    "autoScaleRun",
    "creationTime",
    "currentDedicatedNodes",
    "currentLowPriorityNodes",
    "currentNodeCommunicationMode",
    "lastModified",
    "provisioningState",
    "provisioningStateTransitionTime",
];
/// Properties that are spelled differently: their model, their Batch name, and their management
/// name.
const RENAMED_PROPERTIES: [(&str, &str, &str); 6] = [
    ("BatchPoolEndpointConfiguration", "inboundNATPools", "inboundNatPools"),
    ("BatchVmImageReference", "virtualMachineImageId", "id"),
    ("CifsMountConfiguration", "username", "userName"),
    ("NetworkConfiguration", "dynamicVNetAssignmentScope", "dynamicVnetAssignmentScope"),
    ("UserIdentity", "username", "userName"),
    ("VirtualMachineConfiguration", "nodeAgentSKUId", "nodeAgentSkuId"),
];
/// Enum values that are capitalised differently in the Azure Batch API.
const MANAGEMENT_ENUM_VALUES: [&str; 41] = [
    "Admin",
    "Allow",
    "Batch",
    "BatchManaged",
    "CacheDisk",
    "Classic",
    "ContainerImageDefault",
    "CreationTime",
    "CriCompatible",
    "Default",
    "Deny",
    "DockerCompatible",
    "Interactive",
    "NoPublicIPAddresses",
    "NonAdmin",
    "None",
    "OsDisk",
    "Pack",
    "Pool",
    "Premium_LRS",
    "ReadOnly",
    "ReadWrite",
    "Regional",
    "Requeue",
    "Resizing",
    "RetainedData",
    "Simplified",
    "Spread",
    "StandardSSD_LRS",
    "Standard_LRS",
    "Steady",
    "Stopping",
    "TCP",
    "Task",
    "TaskCompletion",
    "TaskWorkingDirectory",
    "TemporaryDisk",
    "Terminate",
    "UDP",
    "UserManaged",
    "Zonal",
];
/// The only enum whose values are lower case in the management interface too.
const LOWERCASE_ENUM: &str = "DynamicVNetAssignmentScope";
/// Properties whose values Azure compares case-insensitively.
const CASE_INSENSITIVE_PROPERTIES: [&str; 5] =
    ["nodeAgentSKUId", "offer", "publisher", "sku", "vmSize"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetInterface {
    Batch,
    Management,
}

/// Converts the property names and enum values in `value` to the spelling of the interface
/// `target`. Leaves user-provided text unchanged.
fn convert_spelling(value: &mut Value, kind: &PropertyType, target: TargetInterface) {
    match (kind, value) {
        (PropertyType::Model(model), Value::Object(object)) => {
            let renames = || RENAMED_PROPERTIES.iter().filter(|(owner, ..)| owner == model);
            if target == TargetInterface::Batch {
                renames().for_each(|(_, batch_name, management_name)| {
                    rename(object, management_name, batch_name)
                });
            }

            let fields = schema().model(model);
            for (name, value) in object.iter_mut() {
                if let Some(field) = fields.and_then(|fields| fields.get(name.as_str())) {
                    convert_spelling(value, &field.kind, target);
                }
            }

            if target == TargetInterface::Management {
                renames().for_each(|(_, batch_name, management_name)| {
                    rename(object, batch_name, management_name)
                });
            }
        }
        (PropertyType::List(kind), Value::Array(items)) => {
            items.iter_mut().for_each(|item| convert_spelling(item, kind, target))
        }
        (PropertyType::Enum(name), Value::String(text)) => {
            let spellings: &[&str] = match target {
                TargetInterface::Batch => schema().values(name),
                TargetInterface::Management if *name == LOWERCASE_ENUM => &[],
                TargetInterface::Management => &MANAGEMENT_ENUM_VALUES[..],
            };

            if !spellings.contains(&text.as_str())
                && let Some(spelling) =
                    spellings.iter().find(|spelling| spelling.eq_ignore_ascii_case(text))
            {
                *text = (*spelling).to_owned();
            }
        }
        _ => {}
    }
}

fn rename(object: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = object.remove(from) {
        object.insert(to.to_owned(), value);
    }
}

/// Converts a management body into a Batch body. Unknown properties are passed on, so that the
/// Batch API names them in its error.
pub fn to_batch(body: &Value) -> Result<Value, Error> {
    let mut properties = match &body["properties"] {
        Value::Object(properties) => properties.clone(),
        Value::Null => Map::new(),
        _ => return Err(Error::property("properties", "", "it must be an object")),
    };

    let mut batch_body = Map::new();
    properties.retain(|name, value| {
        !value.is_null()
            && !READ_ONLY_PROPERTIES.contains(&name.as_str())
            && name != "resizeOperationStatus"
    });

    // Newer clients put a pool's tags at the top level, as for every other resource.
    if body["tags"].is_object() {
        batch_body.insert("resourceTags".to_owned(), body["tags"].clone());
    }
    for name in SHARED_PROPERTIES {
        if let Some(value) = properties.remove(name) {
            batch_body.insert(name.to_owned(), value);
        }
    }

    if let Some(identity) = body["identity"].as_object() {
        let assigned = identity.get("userAssignedIdentities").and_then(Value::as_object);
        let assigned: Vec<Value> =
            assigned.into_iter().flatten().map(|(id, _)| json!({ "resourceId": id })).collect();
        let mut identity = json!({ "type": identity.get("type") });
        if !assigned.is_empty() {
            identity["userAssignedIdentities"] = assigned.into();
        }
        batch_body.insert("identity".to_owned(), identity);
    }

    if let Some(deployment) = properties.remove("deploymentConfiguration") {
        let machine = deployment["virtualMachineConfiguration"].clone();
        batch_body.insert("virtualMachineConfiguration".to_owned(), machine);
    }

    if let Some(communication) = properties.remove("interNodeCommunication") {
        let is_enabled =
            communication.as_str().is_some_and(|text| text.eq_ignore_ascii_case("enabled"));
        batch_body.insert("enableInterNodeCommunication".to_owned(), is_enabled.into());
    }

    if let Some(scale) = properties.remove("scaleSettings") {
        let mut copy_property = |from: &Value, name: &str, to: &str| {
            if !from[name].is_null() {
                batch_body.insert(to.to_owned(), from[name].clone());
            }
        };

        let fixed = &scale["fixedScale"];
        let auto_scale = &scale["autoScale"];
        for name in ["targetDedicatedNodes", "targetLowPriorityNodes", "resizeTimeout"] {
            copy_property(fixed, name, name);
        }
        // Terraform's provider sends an empty option if the user has chosen none.
        if fixed["nodeDeallocationOption"] != "" {
            copy_property(fixed, "nodeDeallocationOption", "nodeDeallocationOption");
        }
        copy_property(auto_scale, "formula", "autoScaleFormula");
        copy_property(auto_scale, "evaluationInterval", "autoScaleEvaluationInterval");
        batch_body.insert("enableAutoScale".to_owned(), auto_scale.is_object().into());
    }

    if let Some(Value::Array(packages)) = properties.remove("applicationPackages") {
        let package = |mut package: Value| {
            if let Some(object) = package.as_object_mut() {
                rename(object, "id", "applicationId");
                if let Some(Value::String(id)) = object.get_mut("applicationId")
                    && let Some((_, name)) = id.rsplit_once("/applications/")
                {
                    *id = name.to_owned();
                }
            }
            package
        };

        let packages: Vec<Value> = packages.into_iter().map(package).collect();
        batch_body.insert("applicationPackageReferences".to_owned(), packages.into());
    }

    batch_body.extend(properties);
    let mut batch_body = Value::from(batch_body);
    convert_spelling(
        &mut batch_body,
        &PropertyType::Model("BatchPoolCreateOptions"),
        TargetInterface::Batch,
    );
    Ok(batch_body)
}

/// Converts a pool from Batch JSON to management JSON. `scope` is the resource id of its account.
pub fn from_batch(scope: &str, pool: &Value) -> Value {
    let mut pool = pool.clone();
    convert_spelling(&mut pool, &PropertyType::Model("BatchPool"), TargetInterface::Management);

    let mut properties = Map::new();
    let mut set = |name: &str, value: Value| {
        if !value.is_null() {
            properties.insert(name.to_owned(), value);
        }
    };

    for name in SHARED_PROPERTIES {
        set(name, pool[name].clone());
    }
    for name in READ_ONLY_PROPERTIES {
        set(name, pool[name].clone());
    }

    let provisioning_state = if pool["state"] == "deleting" { "Deleting" } else { "Succeeded" };
    set("provisioningState", provisioning_state.into());
    set("provisioningStateTransitionTime", pool["stateTransitionTime"].clone());

    let machine = &pool["virtualMachineConfiguration"];
    if machine.is_object() {
        set("deploymentConfiguration", json!({ "virtualMachineConfiguration": machine }));
    }

    let communication =
        if pool["enableInterNodeCommunication"] == true { "Enabled" } else { "Disabled" };
    set("interNodeCommunication", communication.into());

    let scale = if pool["enableAutoScale"] == true {
        json!({ "autoScale": {
            "formula": pool["autoScaleFormula"],
            "evaluationInterval": pool["autoScaleEvaluationInterval"],
        } })
    } else {
        json!({ "fixedScale": {
            "targetDedicatedNodes": pool["targetDedicatedNodes"],
            "targetLowPriorityNodes": pool["targetLowPriorityNodes"],
            "resizeTimeout": pool["resizeTimeout"],
        } })
    };
    set("scaleSettings", scale);

    if let Some(run) = pool["autoScaleRun"].as_object() {
        let error = run.get("error").map(render_error);
        set(
            "autoScaleRun",
            json!({
                "evaluationTime": run["timestamp"],
                "results": run["results"],
                "error": error,
            }),
        );
    }

    if pool["allocationState"] == "Resizing" || pool["resizeErrors"].is_array() {
        let errors: Vec<Value> =
            pool["resizeErrors"].as_array().into_iter().flatten().map(render_error).collect();
        set(
            "resizeOperationStatus",
            json!({
                "targetDedicatedNodes": pool["targetDedicatedNodes"],
                "targetLowPriorityNodes": pool["targetLowPriorityNodes"],
                "resizeTimeout": pool["resizeTimeout"],
                "errors": errors,
            }),
        );
    }

    let packages =
        pool["applicationPackageReferences"].as_array().into_iter().flatten().map(|package| {
            let name = package["applicationId"].as_str().unwrap_or_default();
            json!({ "id": format!("{scope}/applications/{name}"), "version": package["version"] })
        });
    let packages: Vec<Value> = packages.collect();
    if !packages.is_empty() {
        set("applicationPackages", packages.into());
    }

    let name = &pool["id"];
    let mut resource = json!({
        "id": format!("{scope}/pools/{}", name.as_str().unwrap_or_default()), "name": name,
        "type": "Microsoft.Batch/batchAccounts/pools", "properties": properties,
        "etag": format!("W/\"{}\"", pool["eTag"].as_str().unwrap_or_default()),
    });
    if pool["resourceTags"].is_object() {
        resource["tags"] = pool["resourceTags"].clone();
    }

    if pool["identity"].is_object() {
        let assigned = pool["identity"]["userAssignedIdentities"].as_array().into_iter().flatten();
        let assigned = assigned
            .filter_map(|identity| Some((identity["resourceId"].as_str()?.to_owned(), json!({}))));
        let assigned: Map<String, Value> = assigned.collect();
        resource["identity"] = json!({ "type": pool["identity"]["type"] });
        if !assigned.is_empty() {
            resource["identity"]["userAssignedIdentities"] = assigned.into();
        }
    }
    resource
}

fn render_error(error: &Value) -> Value {
    json!({ "code": error["code"], "message": error["message"], "details": [] })
}

/// Whether a pool property needs an update. Both values are in the Azure Batch API's format.
pub fn differs(name: &str, requested: &Value, current: &Value) -> bool {
    match name {
        // Compare these properties without their passwords, which are not stored.
        "userAccounts" | "mountConfiguration" => {
            let mut requested = requested.clone();
            remove_secrets(&mut requested);
            !is_satisfied(name, &requested, current)
        }
        "identity" if current.is_null() => requested["type"] != "None",
        _ => !is_satisfied(name, requested, current),
    }
}

/// Whether `current` already matches `requested`. A property that `requested` omits may have any
/// value.
fn is_satisfied(name: &str, requested: &Value, current: &Value) -> bool {
    match (requested, current) {
        (Value::Object(requested), _) => {
            requested.iter().all(|(name, value)| is_satisfied(name, value, &current[name]))
        }
        (Value::Array(requested), Value::Array(current)) => {
            requested.len() == current.len()
                && requested
                    .iter()
                    .zip(current)
                    .all(|(requested, current)| is_satisfied(name, requested, current))
        }
        (Value::Array(requested), Value::Null) => requested.is_empty(),
        (Value::String(requested), Value::String(current))
            if CASE_INSENSITIVE_PROPERTIES.contains(&name) =>
        {
            requested.eq_ignore_ascii_case(current)
        }
        (Value::Bool(false) | Value::Null, Value::Null) => true,
        _ => requested == current,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_survives_the_way_to_and_fro() {
        let batch = json!({
            "id": "p",
            "eTag": "0x1",
            "state": "active",
            "allocationState": "steady",
            "vmSize": "s",
            "taskSlotsPerNode": 4,
            "enableInterNodeCommunication": true,
            "enableAutoScale": false,
            "targetDedicatedNodes": 2,
            "targetLowPriorityNodes": 0,
            "resizeTimeout": "PT15M",
            "taskSchedulingPolicy": {"nodeFillType": "spread", "jobDefaultOrder": "none"},
            "virtualMachineConfiguration": {
                "nodeAgentSKUId": "a",
                "imageReference": {"offer": "pool"},
            },
            "applicationPackageReferences": [{"applicationId": "app", "version": "1"}],
        });
        let shown = from_batch("/s/batchAccounts/lote", &batch);
        assert_eq!(shown["id"], "/s/batchAccounts/lote/pools/p");
        let properties = &shown["properties"];
        assert_eq!(properties["allocationState"], "Steady");
        assert_eq!(properties["taskSchedulingPolicy"]["nodeFillType"], "Spread");
        // Only the interface's own values are capitalised, not names chosen by users.
        assert_eq!(
            properties["deploymentConfiguration"]["virtualMachineConfiguration"]["imageReference"]
                ["offer"],
            "pool"
        );
        let back = to_batch(&shown).unwrap();
        for (name, value) in back.as_object().unwrap() {
            assert!(!differs(name, value, &batch[name]), "{name}: {value}");
        }
    }

    #[test]
    fn names_and_words_are_spelled_as_each_interface_does() {
        let here = json!({
            "identity": {
                "type": "UserAssigned",
                "userAssignedIdentities": { "/subscriptions/s/me": {} },
            },
            "tags": { "Team": "None" },
            "properties": {
                "deploymentConfiguration": {
                    "virtualMachineConfiguration": {
                        "nodeAgentSkuId": "a",
                        "imageReference": { "id": "/images/i" },
                        "extensions": [{ "name": "e", "publisher": "p", "type": "pool" }],
                    },
                },
                "mountConfiguration": [{
                    "cifsMountConfiguration": {
                        "userName": "task",
                        "source": "//h/s",
                        "relativeMountPath": "m",
                    },
                }],
                "networkConfiguration": {
                    "subnetId": "/subnets/n",
                    "dynamicVnetAssignmentScope": "none",
                    "endpointConfiguration": {
                        "inboundNatPools": [{
                            "name": "ssh",
                            "protocol": "TCP",
                            "backendPort": 22,
                            "frontendPortRangeStart": 4000,
                            "frontendPortRangeEnd": 4100,
                            "networkSecurityGroupRules": [{
                                "priority": 150,
                                "access": "Allow",
                                "sourceAddressPrefix": "*",
                            }],
                        }],
                    },
                    "publicIPAddressConfiguration": { "provision": "NoPublicIPAddresses" },
                },
                "startTask": { "commandLine": "echo Pool", "userIdentity": { "userName": "task" } },
                "upgradePolicy": { "mode": "manual" },
                "userAccounts": [{
                    "name": "task",
                    "elevationLevel": "NonAdmin",
                    "windowsUserConfiguration": { "loginMode": "Batch" },
                }],
            },
        });
        let batch = to_batch(&here).unwrap();
        let network = &batch["networkConfiguration"];
        assert_eq!(network["dynamicVNetAssignmentScope"], "none");
        let nat = &network["endpointConfiguration"]["inboundNATPools"][0];
        assert_eq!(
            (&nat["protocol"], &nat["networkSecurityGroupRules"][0]["access"]),
            (&json!("tcp"), &json!("allow"))
        );
        assert_eq!(batch["startTask"]["userIdentity"], json!({ "username": "task" }));
        assert_eq!(batch["mountConfiguration"][0]["cifsMountConfiguration"]["username"], "task");
        assert_eq!(
            batch["virtualMachineConfiguration"]["imageReference"]["virtualMachineImageId"],
            "/images/i"
        );
        assert_eq!(batch["userAccounts"][0]["elevationLevel"], "nonadmin");
        let mut shown = from_batch("/s", &batch);
        for member in ["identity", "tags"] {
            assert_eq!(shown[member], here[member]);
        }
        let properties = shown["properties"].as_object_mut().unwrap();
        properties.retain(|name, _| !here["properties"][name].is_null());
        assert_eq!(shown["properties"], here["properties"]);
    }

    #[test]
    fn only_what_differs_is_to_be_changed() {
        let same =
            |name: &str, requested: Value, current: Value| !differs(name, &requested, &current);
        let accounts = json!([{ "name": "kim", "password": "p" }]);
        assert!(same(
            "userAccounts",
            accounts.clone(),
            json!([{ "name": "kim", "elevationLevel": "nonadmin" }])
        ));
        assert!(!same("userAccounts", accounts, json!([{ "name": "sam" }])));
        assert!(same("vmSize", json!("STANDARD_D2S_V3"), json!("standard_d2s_v3")));
        assert!(!same(
            "metadata",
            json!([{ "name": "a", "value": "B" }]),
            json!([{ "name": "a", "value": "b" }])
        ));
        assert!(same("identity", json!({ "type": "None" }), Value::Null));
        assert!(!same("identity", json!({ "type": "None" }), json!({ "type": "UserAssigned" })));
    }

    #[test]
    fn what_no_one_knows_is_passed_on() {
        let back =
            to_batch(&json!({"properties": {"certificates": [{"id": "c"}], "displayName": null}}))
                .unwrap();
        assert_eq!(back, json!({"certificates": [{"id": "c"}]}));
    }

    #[test]
    fn an_empty_deallocation_option_is_absent() {
        for (option, expected) in [("", Value::Null), ("requeue", json!("requeue"))] {
            let scale = json!({"fixedScale": {"nodeDeallocationOption": option}});
            let batch = to_batch(&json!({"properties": {"scaleSettings": scale}})).unwrap();
            assert_eq!(batch["nodeDeallocationOption"], expected);
        }
    }
}
