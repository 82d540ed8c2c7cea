//! `/lote/applications`: manages application packages for the CLI; the Azure Batch API can only
//! read them. Signed like a Batch request. The client uploads a package's zip as a blob first, then
//! activates the package here.

use super::refuse;
use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::api::blob::reserved;
use crate::auth::rights::{Right, Thing};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::applications::{ApplicationList, ApplicationSummary, PackageSummary};
use lote_core::state::command::PackageChange;
use lote_core::state::{Action, ApplicationRecord, Cluster};
use lote_types::model::{AccountId, ApplicationId, Owner, PackageVersion};
use serde::Deserialize;
use serde_json::json;

pub use lote_types::model::application::blob_name;

/// The container for this caller's package zips.
fn container_of(caller: &Caller) -> String {
    reserved::applications_of(caller.rights.user().map(|user| user.id))
}

/// The user who owns an application: the owner of the container that holds its first package.
fn owner(cluster: &Cluster, account: AccountId, record: &ApplicationRecord) -> Option<Owner> {
    let container = &record.packages.first()?.container;
    cluster.blobs().container(account, container).ok()?.owner()
}

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .page(For::May(Right::See), Method::GET, "/lote/applications", list)
        .page(For::May(Right::Add), Method::POST, "/lote/applications/{id}", settings)
        .page(For::May(Right::Add), Method::DELETE, "/lote/applications/{id}", remove)
        .page(
            For::May(Right::Add),
            Method::POST,
            "/lote/applications/{id}/versions/{version}",
            activate,
        )
        .page(
            For::May(Right::Add),
            Method::DELETE,
            "/lote/applications/{id}/versions/{version}",
            delete,
        );
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Activation {
    #[serde(default)]
    is_default: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Settings {
    display_name: Option<String>,
    allow_updates: Option<bool>,
    default_version: Option<String>,
}

fn named(text: &str) -> Result<ApplicationId, Error> {
    ApplicationId::new(text).map_err(|error| Error::property("id", text, error.to_string()))
}

fn version(text: &str) -> Result<PackageVersion, Error> {
    PackageVersion::new(text).map_err(|error| Error::property("version", text, error.to_string()))
}

fn shown(record: &ApplicationRecord, owner: Option<&str>) -> ApplicationSummary {
    let package = |package: &lote_core::state::PackageRecord| PackageSummary {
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

async fn list(caller: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    let account = caller.account;
    let all = api.engine.read(|cluster| {
        let shown = |record| {
            shown(record, owner(cluster, account, record).map(|owner| owner.name).as_deref())
        };
        cluster.applications(account).map(shown).collect()
    });

    HttpResponse::Ok()
        .json(ApplicationList { applications: all, container: Some(container_of(&caller)) })
}

async fn change(
    caller: Caller,
    api: &BatchApi,
    id: &str,
    make: impl FnOnce(&Caller, &ApplicationId) -> Result<PackageChange, Error>,
) -> HttpResponse {
    let account = caller.account;
    let made = named(id).and_then(|application| {
        api.engine.read(|cluster| {
            // An application without packages has no owner, so no ownership check applies.
            let record = cluster
                .application(account, &application)
                .filter(|known| !known.packages.is_empty());
            record.map_or(Ok(()), |record| {
                let owner = owner(cluster, account, record);
                let who = caller.who(cluster);
                let subject = AccessProperties { owner, ..AccessProperties::default() };
                access::check(&who, Right::Change, Thing::Application(id), &subject)
            })
        })?;
        Ok((make(&caller, &application)?, application))
    });
    let (change, application) = match made {
        Ok(made) => made,
        Err(error) => return refuse(&error),
    };

    match api.engine.propose(account, Action::ApplicationChange { application, change }).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(json!({})),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

async fn activate(
    caller: Caller,
    path: web::Path<(String, String)>,
    batch::SignedJson(body): batch::SignedJson<Activation>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (id, text) = path.into_inner();
    change(caller, &api, &id, |caller, application| {
        let version = version(&text)?;
        let container = container_of(caller);
        let blob = blob_name(application, &version);
        api.engine.read(|cluster| super::results::check_use(cluster, caller, &container))?;

        let is_there = api
            .engine
            .read(|cluster| cluster.blobs().blob(caller.account, &container, &blob).is_ok());
        if !is_there {
            let why = format!(
                "Its zip has to be blob `{blob}` of container `{container}` first; `lote app \
                 package add` uploads it."
            );
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(why));
        }

        Ok(PackageChange::Activate { version, container, blob, is_default: body.is_default })
    })
    .await
}

async fn delete(
    caller: Caller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let (id, text) = path.into_inner();
    change(caller, &api, &id, |_, _| Ok(PackageChange::Delete { version: version(&text)? })).await
}

async fn settings(
    caller: Caller,
    path: web::Path<String>,
    batch::SignedJson(body): batch::SignedJson<Settings>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    change(caller, &api, &path, |_, _| {
        Ok(PackageChange::Settings {
            display_name: body.display_name.map(Some),
            allow_updates: body.allow_updates,
            default_version: body.default_version.as_deref().map(version).transpose()?.map(Some),
        })
    })
    .await
}

async fn remove(caller: Caller, path: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    change(caller, &api, &path, |_, _| Ok(PackageChange::Remove)).await
}
