//! `/lote/applications`: manages application packages for the CLI; the Azure Batch API can only
//! read them. Signed like a Batch request. The client uploads a package's zip as a blob first, then
//! activates the package here.

use super::results_container::{check_container_access, create_container, default_container};
use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::blob::reserved_containers;
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{ResourceRef, Right};
use actix_web::web;
use lote_api::file_storage::applications::{
    ActivationRequest, ApplicationList, ApplicationSettingsRequest, ApplicationSummary,
    PackageSummary,
};
use lote_api::routes;
use lote_core::state::blobs::BlobAction;
use lote_core::state::command::PackageChange;
use lote_core::state::{Action, ApplicationRecord, Cluster, PackageRecord, Precondition};
use lote_types::model::{AccountId, ApplicationId, Owner, PackageVersion};
use serde_json::{Value, json};

pub use lote_types::model::files::application::blob_name;

/// The container for this caller's package zips.
fn package_container(api: &BatchApi, caller: &BatchCaller) -> String {
    api.engine.read(|cluster| {
        default_container(cluster, caller, reserved_containers::applications_container)
    })
}

/// The user who owns an application: the owner of the container that holds its first package.
fn owner(cluster: &Cluster, account: AccountId, record: &ApplicationRecord) -> Option<Owner> {
    let container = &record.packages.first()?.container;
    cluster.blobs().container(account, container).ok()?.owner()
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::LIST_APPLICATIONS, RouteAccess::May(Right::See), list)
        .serve(routes::SET_APPLICATION, RouteAccess::May(Right::Add), update_settings)
        .serve(routes::REMOVE_APPLICATION, RouteAccess::May(Right::Add), remove_application)
        .serve(routes::ACTIVATE_PACKAGE, RouteAccess::May(Right::Add), activate)
        .serve(routes::DELETE_PACKAGE, RouteAccess::May(Right::Add), delete_version);
}

fn parse_id(version_text: &str) -> Result<ApplicationId, Error> {
    ApplicationId::new(version_text)
        .map_err(|error| Error::property("id", version_text, error.to_string()))
}

fn parse_version(version_text: &str) -> Result<PackageVersion, Error> {
    PackageVersion::new(version_text)
        .map_err(|error| Error::property("version", version_text, error.to_string()))
}

fn summarize(record: &ApplicationRecord, owner: Option<&str>) -> ApplicationSummary {
    let package = |package: &PackageRecord| PackageSummary {
        version: package.version.to_string(),
        last_activation_time: package.activated.to_string(),
        container: Some(package.container.clone()),
    };

    ApplicationSummary {
        id: record.id.to_string(),
        display_name: record.display_name.clone(),
        owner: owner.map(str::to_owned),
        allow_updates: record.allow_updates,
        default_version: record.default_version.as_ref().map(ToString::to_string),
        packages: record.packages.iter().map(package).collect(),
    }
}

async fn list(caller: BatchCaller, api: web::Data<BatchApi>) -> Result<ApplicationList, Error> {
    let account = caller.account;
    let applications = api.engine.read(|cluster| {
        let to_summary = |record| {
            summarize(record, owner(cluster, account, record).map(|owner| owner.name).as_deref())
        };
        cluster.applications(account).map(to_summary).collect()
    });

    Ok(ApplicationList { applications, container: Some(package_container(&api, &caller)) })
}

/// Refuses a caller who may not change the application.
pub fn check_may_change(
    cluster: &Cluster,
    caller: &BatchCaller,
    id: &ApplicationId,
) -> Result<(), Error> {
    // An application without packages has no owner, so no ownership check applies.
    let record = cluster.application(caller.account, id);
    let Some(record) = record.filter(|record| !record.packages.is_empty()) else { return Ok(()) };

    let owner = owner(cluster, caller.account, record);
    let subject = AccessProperties { owner, ..AccessProperties::default() };
    access::check(
        &caller.who(cluster),
        Right::Change,
        ResourceRef::Application(id.as_str()),
        &subject,
    )
}

async fn propose_change(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
    build_change: impl FnOnce(&ApplicationId) -> Result<PackageChange, Error>,
) -> Result<(), Error> {
    let application = parse_id(id)?;
    api.engine.read(|cluster| check_may_change(cluster, caller, &application))?;

    let change = build_change(&application)?;
    api.engine.propose(caller.account, Action::ApplicationChange { application, change }).await??;
    Ok(())
}

/// Returns the container and the blob to which the caller uploads the zip of a new version.
pub async fn prepare_upload(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
    version: &str,
) -> Result<(String, String), Error> {
    let application = parse_id(id)?;
    let version = parse_version(version)?;
    let container = package_container(api, caller);

    api.engine.linearize().await?;
    if api.engine.read(|cluster| cluster.blobs().container(caller.account, &container).is_err()) {
        create_container(api, caller, &container).await?;
    }

    api.engine.read(|cluster| {
        check_may_change(cluster, caller, &application)?;
        check_container_access(cluster, caller, &container)?;

        let record = cluster.application(caller.account, &application);
        if record.is_some_and(|record| record.package(&version).is_some()) {
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
                "`{id}` already has a version `{version}`. Choose a new version, because nodes \
                 keep the copies that they have installed."
            )));
        }
        Ok((container, blob_name(&application, &version)))
    })
}

/// Makes an uploaded zip a version of the application.
pub async fn activate_package(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
    version: &str,
    is_default: bool,
) -> Result<(), Error> {
    propose_change(api, caller, id, |application| {
        let version = parse_version(version)?;
        let container = package_container(api, caller);
        let blob = blob_name(application, &version);
        api.engine.read(|cluster| check_container_access(cluster, caller, &container))?;

        let is_uploaded = api
            .engine
            .read(|cluster| cluster.blobs().blob(caller.account, &container, &blob).is_ok());
        if !is_uploaded {
            let reason = format!(
                "The package's zip file must first be uploaded as the blob `{blob}` in the \
                 container `{container}`. Use `lote app package add`, which uploads it for you."
            );
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        }

        Ok(PackageChange::Activate { version, container, blob, is_default })
    })
    .await
}

/// Chooses the version for the pools and tasks that name none.
pub async fn set_default_version(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
    version: &str,
) -> Result<(), Error> {
    propose_change(api, caller, id, |_| {
        let default_version = Some(Some(parse_version(version)?));
        Ok(PackageChange::Settings { display_name: None, allow_updates: None, default_version })
    })
    .await
}

/// Deletes an application with all its versions and their zips.
pub async fn delete_with_packages(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
) -> Result<(), Error> {
    let application = parse_id(id)?;
    let record =
        api.engine.read(|cluster| cluster.application(caller.account, &application).cloned());
    let packages = record.ok_or(Code::ApplicationNotFound)?.packages;

    // The first package decides who owns the application, so it goes last.
    for PackageRecord { version, container, blob, .. } in packages.into_iter().rev() {
        propose_change(api, caller, id, |_| Ok(PackageChange::Delete { version })).await?;

        let may_delete_zip = api.engine.read(|cluster| {
            cluster.blobs().blob(caller.account, &container, &blob).is_ok()
                && (caller.person.is_none()
                    || check_container_access(cluster, caller, &container).is_ok())
        });
        if may_delete_zip {
            let deletion =
                BlobAction::Delete { container, blob, condition: Precondition::default() };
            api.engine.propose(caller.account, Action::Blob(Box::new(deletion))).await??;
        }
    }

    propose_change(api, caller, id, |_| Ok(PackageChange::Remove)).await
}

async fn activate(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<ActivationRequest>,
) -> Result<Value, Error> {
    let (id, version) = path.into_inner();
    activate_package(&api, &caller, &id, &version, body.is_default).await?;
    Ok(json!({}))
}

async fn delete_version(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    let (id, version) = path.into_inner();
    let deletion = propose_change(&api, &caller, &id, |_| {
        Ok(PackageChange::Delete { version: parse_version(&version)? })
    });
    deletion.await?;
    Ok(json!({}))
}

async fn update_settings(
    caller: BatchCaller,
    path: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(body): batch::SignedJson<ApplicationSettingsRequest>,
) -> Result<Value, Error> {
    let update = propose_change(&api, &caller, &path, |_| {
        Ok(PackageChange::Settings {
            display_name: body.display_name.map(Some),
            allow_updates: body.allow_updates,
            default_version: body
                .default_version
                .as_deref()
                .map(parse_version)
                .transpose()?
                .map(Some),
        })
    });
    update.await?;
    Ok(json!({}))
}

async fn remove_application(
    caller: BatchCaller,
    path: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    propose_change(&api, &caller, &path, |_| Ok(PackageChange::Remove)).await?;
    Ok(json!({}))
}
