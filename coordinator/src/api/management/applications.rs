//! Applications and their packages. Adding a version returns a URL; the client uploads the zip
//! there and then activates the version.

use super::{ManagementCall, ManagementResponse};
use crate::api::blob::reserved_containers::APPLICATIONS_CONTAINER;
use crate::api::error::{Code, Error};
use crate::api::native::file_storage::applications::blob_name;
use crate::api::native::file_storage::results_container;
use crate::auth::blob::sas::{ContainerSas, sign_container};
use lote_core::state::blobs::BlobAction;
use lote_core::state::command::PackageChange;
use lote_core::state::{Action, ApplicationRecord, RefusalCode};
use lote_types::model::{ApplicationId, PackageVersion, Timestamp};
use serde_json::{Value, json};

/// How long an upload URL is valid.
const UPLOAD_URL_LIFETIME_MS: u64 = 4 * 60 * 60 * 1000;

/// Routes a request for applications.
pub async fn route(
    context: &ManagementCall<'_>,
    method: &str,
    lowercase_segments: &[&str],
    segments: &[&str],
) -> Result<ManagementResponse, Error> {
    let Some(name) = segments.first() else {
        let items = context.api.engine.read(|cluster| {
            cluster
                .applications(context.caller.account)
                .map(|record| render_application(context, record))
                .collect::<Vec<_>>()
        });
        return Ok(ManagementResponse::ok(json!({ "value": items })));
    };

    let id = ApplicationId::new(name)
        .map_err(|error| Error::property("name", name, error.to_string()))?;
    let version = segments.get(2).map(|text| {
        PackageVersion::new(text)
            .map_err(|error| Error::property("version", text, error.to_string()))
    });
    let version = version.transpose()?;

    match (method, lowercase_segments, version) {
        ("GET", [_], _) => Ok(ManagementResponse::ok(render_application(
            context,
            &find_application(context, &id)?,
        ))),
        ("PUT", [_], _) => {
            let (settings, default_version) = parse_settings(context)?;
            if find_application(context, &id).is_err() {
                // Check the default version before anything is created.
                if let Some(version) = default_version {
                    let reason =
                        "the application has no package with this version; add the package first";
                    return Err(Error::property("defaultVersion", version.as_str(), reason));
                }
                propose(context, &id, PackageChange::Make).await?;
            }

            update(context, &id, settings).await
        }
        ("PATCH", [_], _) => update(context, &id, parse_settings(context)?.0).await,
        ("DELETE", [_], _) => delete(context, &id, PackageChange::Remove).await,
        ("GET", [_, "versions"], _) => {
            let record = find_application(context, &id)?;
            let items: Vec<Value> = record
                .packages
                .iter()
                .map(|package| render_package(context, &record, &package.version))
                .collect();
            Ok(ManagementResponse::ok(json!({ "value": items })))
        }
        ("GET", [_, "versions", _], Some(version)) => {
            let record = find_application(context, &id)?;
            record.package(&version).ok_or(Code::ApplicationNotFound)?;
            Ok(ManagementResponse::ok(render_package(context, &record, &version)))
        }
        ("PUT", [_, "versions", _], Some(version)) => {
            let record = find_application(context, &id)?;
            ensure_container(context).await?;
            Ok(ManagementResponse::ok(render_package(context, &record, &version)))
        }
        ("POST", [_, "versions", _, "activate"], Some(version)) => {
            let blob = blob_name(&id, &version);
            let account = context.caller.account;
            if !context.api.engine.read(|cluster| {
                cluster.blobs().blob(account, APPLICATIONS_CONTAINER, &blob).is_ok()
            }) {
                let reason = "The package's zip file has not been uploaded; upload it to the \
                              package's storageUrl first.";
                return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
            }

            let activate = PackageChange::Activate {
                version: version.clone(),
                container: APPLICATIONS_CONTAINER.to_owned(),
                blob,
                is_default: false,
            };
            propose(context, &id, activate).await?;
            Ok(ManagementResponse::ok(render_package(
                context,
                &find_application(context, &id)?,
                &version,
            )))
        }
        ("DELETE", [_, "versions", _], Some(version)) => {
            delete(context, &id, PackageChange::Delete { version }).await
        }
        _ => Err(Code::UnsupportedHttpVerb.into()),
    }
}

fn find_application(
    context: &ManagementCall<'_>,
    id: &ApplicationId,
) -> Result<ApplicationRecord, Error> {
    let record =
        context.api.engine.read(|cluster| cluster.application(context.caller.account, id).cloned());
    record.ok_or_else(|| Code::ApplicationNotFound.into())
}

async fn propose(
    context: &ManagementCall<'_>,
    id: &ApplicationId,
    change: PackageChange,
) -> Result<(), Error> {
    let action = Action::ApplicationChange { application: id.clone(), change };
    context.api.engine.propose(context.caller.account, action).await??;
    Ok(())
}

async fn delete(
    context: &ManagementCall<'_>,
    id: &ApplicationId,
    change: PackageChange,
) -> Result<ManagementResponse, Error> {
    match propose(context, id, change).await {
        Err(error) if error.code == Code::ApplicationNotFound => Ok(ManagementResponse::empty(204)),
        result => result.map(|()| ManagementResponse::empty(200)),
    }
}

/// Parses the requested change and the new default version. An empty string, as Terraform sends it,
/// means no default version.
fn parse_settings(
    context: &ManagementCall<'_>,
) -> Result<(PackageChange, Option<PackageVersion>), Error> {
    let properties = &context.body["properties"];
    let default_version = match properties["defaultVersion"].as_str() {
        None => None,
        Some("") => Some(None),
        Some(text) => {
            let version = PackageVersion::new(text);
            Some(Some(
                version
                    .map_err(|error| Error::property("defaultVersion", text, error.to_string()))?,
            ))
        }
    };

    let change = PackageChange::Settings {
        display_name: properties["displayName"].as_str().map(|name| Some(name.to_owned())),
        allow_updates: properties["allowUpdates"].as_bool(),
        default_version: default_version.clone(),
    };
    Ok((change, default_version.flatten()))
}

async fn update(
    context: &ManagementCall<'_>,
    id: &ApplicationId,
    settings: PackageChange,
) -> Result<ManagementResponse, Error> {
    propose(context, id, settings).await?;
    Ok(ManagementResponse::ok(render_application(context, &find_application(context, id)?)))
}

async fn ensure_container(context: &ManagementCall<'_>) -> Result<(), Error> {
    let create = BlobAction::ContainerCreate {
        name: APPLICATIONS_CONTAINER.to_owned(),
        metadata: Vec::new(),
    };
    match context.api.engine.propose(context.caller.account, Action::Blob(Box::new(create))).await?
    {
        Err(refusal) if refusal.code != RefusalCode::ContainerAlreadyExists => Err(refusal.into()),
        _ => context.api.engine.read(|cluster| {
            results_container::check_container_access(
                cluster,
                &context.caller,
                APPLICATIONS_CONTAINER,
            )
        }),
    }
}

fn resource_id(context: &ManagementCall<'_>, record: &ApplicationRecord) -> String {
    format!("{}/batchAccounts/{}/applications/{}", context.scope, context.caller.name, record.id)
}

fn render_application(context: &ManagementCall<'_>, record: &ApplicationRecord) -> Value {
    json!({
        "id": resource_id(context, record),
        "name": record.id.as_str(),
        "type": "Microsoft.Batch/batchAccounts/applications",
        "etag": format!("W/\"{}\"", record.version.etag_text()),
        "properties": {
            "displayName": record.display_name,
            "allowUpdates": record.allow_updates,
            "defaultVersion": record.default_version.as_ref().map(|version| version.as_str()),
        },
    })
}

fn render_package(
    context: &ManagementCall<'_>,
    record: &ApplicationRecord,
    version: &PackageVersion,
) -> Value {
    let package = record.package(version);
    let expiry = Timestamp((context.api.clock)().plus_ms(UPLOAD_URL_LIFETIME_MS).0 / 1000 * 1000);
    json!({
        "id": format!("{}/versions/{version}", resource_id(context, record)),
        "name": version.as_str(),
        "type": "Microsoft.Batch/batchAccounts/applications/versions",
        "properties": {
            "state": if package.is_some() { "Active" } else { "Pending" },
            "format": package.map(|_| "zip"),
            "lastActivationTime": package.map(|package| package.activated.to_string()),
            "storageUrl": storage_url(context, &blob_name(&record.id, version), expiry),
            "storageUrlExpiry": expiry.to_string(),
        },
    })
}

/// The signed URL of a package's zip, usable without a key. A read-only caller gets a read-only
/// URL.
fn storage_url(context: &ManagementCall<'_>, blob: &str, expiry: Timestamp) -> Option<String> {
    let account = context.caller.account;
    let key = context.api.engine.read(|cluster| cluster.account(account)?.keys.first().cloned())?;

    let name = &context.caller.name;
    let permissions = if context.is_read() { "r" } else { "rcw" };
    let query = sign_container(&ContainerSas {
        account: name,
        key: &key,
        container: APPLICATIONS_CONTAINER,
        permissions,
        expiry,
        protocol: None,
    });

    let account_url = context.blob_account_url()?;
    Some(format!("{account_url}/{APPLICATIONS_CONTAINER}/{blob}?{query}"))
}
