//! Application pages: the versions of each application, the pools that use them, and the form that
//! uploads a version.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm};
use crate::file_storage::package_contents;
use crate::format::{state, timestamp};
use crate::layout::{FormAction, HtmlPage, button, form, unseen_heading};
use crate::page_url::{PageUrl, link};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::file_storage::applications;
use lote_core::state::blobs::BlobAction;
use lote_core::state::{
    Action, ApplicationRecord, Cluster, PackageRecord, PoolRecord, Precondition,
};
use lote_types::format::size;
use lote_types::model::{ApplicationId, PackageReference};
use maud::{Markup, html};

pub fn page(request: &PageRequest) -> HtmlPage {
    let list = request.console.api.engine.read(|cluster| {
        let applications: Vec<_> = cluster.applications(request.visitor.caller.account).collect();
        html! {
            h1 { "Applications" }
            @if applications.is_empty() {
                p {
                    "None. An application is a program with its files, which each node installs \
                     once for the pools and jobs that ask for it."
                }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Application" }
                            th { "Default version" }
                            th.number { "Versions" }
                            th { "Pools" }
                        }
                    }
                    tbody { @for record in applications { (application_row(cluster, record)) } }
                }
            }
        }
    });

    let upload = render_upload_form(request, None);
    HtmlPage::new("Applications", vec![("applications", list), ("upload", upload)])
}

fn application_row(cluster: &Cluster, record: &ApplicationRecord) -> Markup {
    html! {
        tr {
            th scope="row" { a href=(link(&["applications", record.id.as_str()])) { (record.id) } }
            td { @if let Some(version) = &record.default_version { (version) } @else { "none" } }
            td.number { (record.packages.len()) }
            td { (pool_links(cluster, record, None)) }
        }
    }
}

pub async fn detail_page(request: &PageRequest, address: &PageUrl, id: &str) -> Option<HtmlPage> {
    let id = ApplicationId::new(id).ok()?;
    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;
    let record = &engine.read(|cluster| cluster.application(account, &id).cloned())?;

    let versions = engine.read(|cluster| {
        html! {
            div.head {
                h1 { a href=(link(&["applications"])) { "Applications" } " › " (record.id) }
                div.deeds { (render_delete_button(request, cluster, record)) }
            }
            (render_usage(record))
            table {
                thead {
                    tr {
                        th { "Version" }
                        th.number { "Size" }
                        th { "Uploaded" }
                        th { "Pools" }
                        (unseen_heading("Default"))
                    }
                }
                tbody {
                    @for package in record.packages.iter().rev() {
                        (version_row(request, cluster, record, package))
                    }
                }
            }
        }
    });

    // Unless the address names another version, show the one that was just uploaded.
    let is_named = |package: &&PackageRecord| package.version.as_str() == address.get("version");
    let contents = match record.packages.iter().find(is_named).or(record.packages.last()) {
        Some(package) => package_contents::render(request, package).await,
        None => html! {},
    };

    let upload = render_upload_form(request, Some(&id));
    let sections = vec![("versions", versions), ("upload", upload), ("contents", contents)];
    Some(HtmlPage::new(id.as_str(), sections))
}

fn render_delete_button(
    request: &PageRequest,
    cluster: &Cluster,
    record: &ApplicationRecord,
) -> Markup {
    let pools: Vec<&str> =
        pools_using(cluster, record, None).map(|pool| pool.id.as_str()).collect();
    let mut question = "Delete the application with all its versions?".to_owned();
    if !pools.is_empty() {
        question +=
            &format!(" New tasks will fail in the pools that use it: {}.", pools.join(", "));
    }

    let action = FormAction {
        kind: "application-delete",
        targets: &[("application", record.id.as_str())],
        confirmation: Some(&question),
    };
    button(request, "Delete …", &action)
}

/// Explains how a task gets the default version and the newest one.
fn render_usage(record: &ApplicationRecord) -> Markup {
    let default = record.default_version.is_some().then_some(None);
    let newest = record.packages.last().map(|package| Some(package.version.clone()));

    html! {
        @for version in default.into_iter().chain(newest) {
            @let reference = PackageReference { application: record.id.clone(), version };
            p.note.long-words {
                "If a pool or job has the application " code { (reference) } ", its tasks find "
                @if reference.version.is_some() { "that" } @else { "the default" } " version in "
                code { "$" (reference.variables().join(" or $")) } "."
            }
        }
    }
}

fn version_row(
    request: &PageRequest,
    cluster: &Cluster,
    record: &ApplicationRecord,
    package: &PackageRecord,
) -> Markup {
    let zip = cluster.blobs().blob(record.account, &package.container, &package.blob);
    let page = PageUrl::from_segments(&["applications", record.id.as_str()]);
    let contents_url = format!("{}#contents", page.with(&[("version", package.version.as_str())]));
    let make_default = FormAction {
        kind: "package-default",
        targets: &[("application", record.id.as_str()), ("version", package.version.as_str())],
        confirmation: None,
    };

    html! {
        tr {
            th scope="row" { a href=(contents_url) title="Show its files" { (package.version) } }
            td.number {
                @if let Ok(zip) = zip { (size(zip.content.length)) }
                @else { (state("failed", "its file was deleted")) }
            }
            td { (timestamp(package.activated)) }
            td { (pool_links(cluster, record, Some(package))) }
            td {
                @if record.default_version.as_ref() == Some(&package.version) {
                    (state("done", "default"))
                } @else {
                    (button(request, "Make default", &make_default))
                }
            }
        }
    }
}

/// The pools that use the application, or only those that use `package`.
fn pools_using<'a>(
    cluster: &'a Cluster,
    record: &'a ApplicationRecord,
    package: Option<&'a PackageRecord>,
) -> impl Iterator<Item = &'a PoolRecord> {
    cluster.pools(record.account, None).filter(move |pool| {
        pool.spec.packages.iter().any(|reference| {
            reference.application == record.id
                && (package.is_none()
                    || record.resolve_version(reference.version.as_ref()) == package)
        })
    })
}

fn pool_links(
    cluster: &Cluster,
    record: &ApplicationRecord,
    package: Option<&PackageRecord>,
) -> Markup {
    html! {
        @for (index, pool) in pools_using(cluster, record, package).enumerate() {
            @if index > 0 { ", " }
            a href=(link(&["pools", pool.id.as_str()])) { (pool.id) }
        }
    }
}

/// Renders the form for a new version. The page's script uploads the file, and then submits the
/// form, which activates the version.
fn render_upload_form(request: &PageRequest, application: Option<&ApplicationId>) -> Markup {
    let fields = html! {
        @if let Some(id) = application {
            input type="hidden" name="application" value=(id);
        } @else {
            label { "Name " input name="application" required; }
        }
        label { "Version " input name="version" size="10" required; }
        label {
            "Zip file " input type="file" accept=".zip" required data-package=(link(&["package"]));
        }
        label { input type="checkbox" name="default" checked; " Make it the default version" }
        button.main { "Upload" }
    };
    let action = FormAction { kind: "package-activate", targets: &[], confirmation: None };

    html! {
        @if request.visitor.may_act {
            h2 { @if application.is_some() { "New version" } @else { "New application" } }
            noscript { p.note { "Uploading files needs JavaScript." } }
            (form(request, &action, &fields))
        }
    }
}

/// Whether the visitor may add versions to the application, choose its default, and delete it.
pub fn may_change(request: &PageRequest, id: &str) -> bool {
    let Ok(id) = ApplicationId::new(id) else { return false };
    let caller = &request.visitor.caller;
    let engine = &request.console.api.engine;
    engine.read(|cluster| applications::check_may_change(cluster, caller, &id).is_ok())
}

pub async fn activate(request: &PageRequest, form: &SubmittedForm) -> Result<ActionOutcome, Error> {
    let id = form.get("application").trim();
    let version = form.get("version").trim();
    let is_default = !form.get("default").is_empty();

    check_upload(request, id, version).await?;
    let caller = &request.visitor.caller;
    applications::activate_package(&request.console.api, caller, id, version, is_default).await?;
    let message = format!("Version {version} has been uploaded.");
    ActionOutcome::redirect(&message, link(&["applications", id]))
}

/// Refuses and deletes an uploaded zip that no node could unpack.
async fn check_upload(request: &PageRequest, id: &str, version: &str) -> Result<(), Error> {
    let api = &request.console.api;
    let caller = &request.visitor.caller;
    let (container, blob) = applications::prepare_upload(api, caller, id, version).await?;
    let zip = api.engine.read(|cluster| {
        cluster.blobs().blob(caller.account, &container, &blob).map(|blob| blob.content)
    });
    // The activation reports a missing file.
    let Ok(zip) = zip else { return Ok(()) };
    let Err(reason) = package_contents::check(request, zip).await else { return Ok(()) };

    let deletion = BlobAction::Delete { container, blob, condition: Precondition::default() };
    api.engine.propose(caller.account, Action::Blob(Box::new(deletion))).await??;
    Err(Error::new(Code::InvalidRequestBody).because(format!("The zip was rejected: {reason}")))
}

pub async fn set_default(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let id = form.get("application");
    let version = form.get("version");

    let caller = &request.visitor.caller;
    applications::set_default_version(&request.console.api, caller, id, version).await?;
    ActionOutcome::message(&format!("Version {version} is the default for tasks that start now."))
}

pub async fn delete(request: &PageRequest, form: &SubmittedForm) -> Result<ActionOutcome, Error> {
    let id = form.get("application");
    applications::delete_with_packages(&request.console.api, &request.visitor.caller, id).await?;
    ActionOutcome::redirect("The application has been deleted.", link(&["applications"]))
}
