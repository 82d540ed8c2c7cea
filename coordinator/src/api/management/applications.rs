//! Applications and their packages. Adding a version returns a URL; the client uploads the zip
//! there and then activates the version.

use super::{Ask, Said};
use crate::api::batch::errors::{Code, Error};
use crate::api::blob::reserved::APPLICATIONS;
use crate::api::native::applications::blob_name;
use crate::api::native::results;
use crate::auth::blob::sas::{ContainerSas, sign_container};
use lote_core::state::blobs::BlobAction;
use lote_core::state::command::PackageChange;
use lote_core::state::{Action, ApplicationRecord, RefusalCode};
use lote_types::model::{ApplicationId, PackageVersion, Timestamp};
use serde_json::{Value, json};

/// How long an upload URL is valid.
const UPLOAD_MS: u64 = 4 * 60 * 60 * 1000;

/// Routes a request for applications. `given` holds the path's segments, and `names` holds them in
/// lower case.
pub async fn answer(
    ask: &Ask<'_>,
    method: &str,
    names: &[&str],
    given: &[&str],
) -> Result<Said, Error> {
    let Some(name) = given.first() else {
        let all = ask.api.engine.read(|cluster| {
            cluster
                .applications(ask.caller.account)
                .map(|record| shown(ask, record))
                .collect::<Vec<_>>()
        });
        return Ok(Said::ok(json!({ "value": all })));
    };

    let id = ApplicationId::new(name)
        .map_err(|error| Error::property("name", name, error.to_string()))?;
    let version = given.get(2).map(|text| {
        PackageVersion::new(text)
            .map_err(|error| Error::property("version", text, error.to_string()))
    });
    let version = version.transpose()?;

    match (method, names, version) {
        ("GET", [_], _) => Ok(Said::ok(shown(ask, &found(ask, &id)?))),
        ("PUT", [_], _) => {
            let (settings, default_version) = settings(ask)?;
            if found(ask, &id).is_err() {
                // Check the default version before anything is created.
                if let Some(version) = default_version {
                    let why = "the application has no such package yet; add it first";
                    return Err(Error::property("defaultVersion", version.as_str(), why));
                }
                propose(ask, &id, PackageChange::Make).await?;
            }

            change(ask, &id, settings).await
        }
        ("PATCH", [_], _) => change(ask, &id, settings(ask)?.0).await,
        ("DELETE", [_], _) => delete(ask, &id, PackageChange::Remove).await,
        ("GET", [_, "versions"], _) => {
            let record = found(ask, &id)?;
            let all: Vec<Value> = record
                .packages
                .iter()
                .map(|package| package_shown(ask, &record, &package.version))
                .collect();
            Ok(Said::ok(json!({ "value": all })))
        }
        ("GET", [_, "versions", _], Some(version)) => {
            let record = found(ask, &id)?;
            record.package(&version).ok_or(Code::ApplicationNotFound)?;
            Ok(Said::ok(package_shown(ask, &record, &version)))
        }
        ("PUT", [_, "versions", _], Some(version)) => {
            let record = found(ask, &id)?;
            make_container(ask).await?;
            Ok(Said::ok(package_shown(ask, &record, &version)))
        }
        ("POST", [_, "versions", _, "activate"], Some(version)) => {
            let blob = blob_name(&id, &version);
            let account = ask.caller.account;
            if !ask
                .api
                .engine
                .read(|cluster| cluster.blobs().blob(account, APPLICATIONS, &blob).is_ok())
            {
                let why = "Its zip is not there yet: upload it to the package's storageUrl first.";
                return Err(Error::new(Code::OperationInvalidForCurrentState).because(why));
            }

            let activate = PackageChange::Activate {
                version: version.clone(),
                container: APPLICATIONS.to_owned(),
                blob,
                is_default: false,
            };
            propose(ask, &id, activate).await?;
            Ok(Said::ok(package_shown(ask, &found(ask, &id)?, &version)))
        }
        ("DELETE", [_, "versions", _], Some(version)) => {
            delete(ask, &id, PackageChange::Delete { version }).await
        }
        _ => Err(Code::UnsupportedHttpVerb.into()),
    }
}

fn found(ask: &Ask<'_>, id: &ApplicationId) -> Result<ApplicationRecord, Error> {
    let record =
        ask.api.engine.read(|cluster| cluster.application(ask.caller.account, id).cloned());
    record.ok_or_else(|| Code::ApplicationNotFound.into())
}

async fn propose(ask: &Ask<'_>, id: &ApplicationId, change: PackageChange) -> Result<(), Error> {
    let action = Action::ApplicationChange { application: id.clone(), change };
    ask.api.engine.propose(ask.caller.account, action).await??;
    Ok(())
}

async fn delete(ask: &Ask<'_>, id: &ApplicationId, change: PackageChange) -> Result<Said, Error> {
    match propose(ask, id, change).await {
        Err(error) if error.code == Code::ApplicationNotFound => Ok(Said::empty(204)),
        done => done.map(|()| Said::empty(200)),
    }
}

/// Parses the requested change and the new default version. An empty string, as Terraform sends it,
/// means no default version.
fn settings(ask: &Ask<'_>) -> Result<(PackageChange, Option<PackageVersion>), Error> {
    let wanted = &ask.body["properties"];
    let default_version = match wanted["defaultVersion"].as_str() {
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
        display_name: wanted["displayName"].as_str().map(|name| Some(name.to_owned())),
        allow_updates: wanted["allowUpdates"].as_bool(),
        default_version: default_version.clone(),
    };
    Ok((change, default_version.flatten()))
}

async fn change(ask: &Ask<'_>, id: &ApplicationId, settings: PackageChange) -> Result<Said, Error> {
    propose(ask, id, settings).await?;
    Ok(Said::ok(shown(ask, &found(ask, id)?)))
}

async fn make_container(ask: &Ask<'_>) -> Result<(), Error> {
    let create =
        BlobAction::ContainerCreate { name: APPLICATIONS.to_owned(), metadata: Vec::new() };
    match ask.api.engine.propose(ask.caller.account, Action::Blob(Box::new(create))).await? {
        Err(refusal) if refusal.code != RefusalCode::ContainerAlreadyExists => Err(refusal.into()),
        _ => ask.api.engine.read(|cluster| results::check_use(cluster, &ask.caller, APPLICATIONS)),
    }
}

fn scope(ask: &Ask<'_>, record: &ApplicationRecord) -> String {
    format!("{}/batchAccounts/{}/applications/{}", ask.scope, ask.caller.name, record.id)
}

fn shown(ask: &Ask<'_>, record: &ApplicationRecord) -> Value {
    json!({
        "id": scope(ask, record), "name": record.id.as_str(), "type": "Microsoft.Batch/batchAccounts/applications",
        "etag": format!("W/\"{}\"", record.version.etag_text()),
        "properties": {
            "displayName": record.display_name, "allowUpdates": record.allow_updates,
            "defaultVersion": record.default_version.as_ref().map(|version| version.as_str()),
        },
    })
}

fn package_shown(ask: &Ask<'_>, record: &ApplicationRecord, version: &PackageVersion) -> Value {
    let package = record.package(version);
    let expiry = Timestamp((ask.api.clock)().plus_ms(UPLOAD_MS).0 / 1000 * 1000);
    json!({
        "id": format!("{}/versions/{version}", scope(ask, record)), "name": version.as_str(),
        "type": "Microsoft.Batch/batchAccounts/applications/versions",
        "properties": {
            "state": if package.is_some() { "Active" } else { "Pending" }, "format": package.map(|_| "zip"),
            "lastActivationTime": package.map(|package| package.activated.to_string()),
            "storageUrl": storage_url(ask, &blob_name(&record.id, version), expiry), "storageUrlExpiry": expiry.to_string(),
        },
    })
}

/// The signed URL of a package's zip, usable without a key. A read-only caller gets a read-only
/// URL.
fn storage_url(ask: &Ask<'_>, blob: &str, expiry: Timestamp) -> Option<String> {
    let account = ask.caller.account;
    let key = ask.api.engine.read(|cluster| cluster.account(account)?.keys.first().cloned())?;

    let name = &ask.caller.name;
    let permissions = if ask.is_read() { "r" } else { "rcw" };
    let query = sign_container(&ContainerSas {
        account: name,
        key: &key,
        container: APPLICATIONS,
        permissions,
        expiry,
        protocol: None,
    });

    let blobs = super::storage(ask.request, ask.api)?;
    Some(format!("{blobs}/{name}/{APPLICATIONS}/{blob}?{query}"))
}
