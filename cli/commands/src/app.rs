//! `lote app`: application packages, which pools and tasks request and nodes install.

mod pack_folder;

use anyhow::{Context, ensure};
use lote_api::errors::Code;
use lote_api::file_storage::applications::{
    ActivationRequest, ApplicationList, ApplicationSettingsRequest, ApplicationSummary,
    PackageSummary,
};
use lote_api::routes;
use lote_client::batch_types::{BatchPool, PackageName};
use lote_client::common_options::{ClientOptions, client};
use lote_client::{Client, azure_routes, error_status, has_code};
use lote_terminal::note;
use lote_terminal::output::{one_line, print_result, table};
use lote_types::model::files::application::{APPLICATIONS_CONTAINER, blob_name};
use lote_types::model::{ApplicationId, PackageReference, PackageVersion};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Size limit of one Put Blob request.
const ZIP_BYTES_MAX: u64 = 5_000 * 1024 * 1024;
/// The signatures with which a zip file can start: that of an entry, or that of the end record in
/// an empty zip.
const ZIP_SIGNATURES: [&[u8]; 2] = [b"PK\x03\x04", b"PK\x05\x06"];

#[derive(Debug, clap::Subcommand)]
pub enum AppCommand {
    /// Add and delete packages.
    #[command(subcommand)]
    Package(PackageCommand),
    /// List the applications with their packages.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Change an application's settings.
    Set {
        /// Id of the application
        name: ApplicationId,
        /// Default version.
        #[arg(long)]
        default_version: Option<PackageVersion>,
        /// Allow packages to be replaced and deleted.
        #[arg(long)]
        allow_updates: Option<bool>,
        /// Name shown to users
        #[arg(long)]
        display_name: Option<String>,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete an application that has no packages.
    Delete {
        /// Id of the application
        name: ApplicationId,
        #[command(flatten)]
        common: ClientOptions,
    },
}

#[derive(Debug, clap::Subcommand)]
pub enum PackageCommand {
    /// Upload a folder or a zip file as a version of an application, replacing that version if it
    /// exists. Pools and jobs get it with `--app`.
    Add {
        /// Id of the application
        name: ApplicationId,
        /// Version of the package
        #[arg(id = "package-version", value_name = "VERSION")]
        version: PackageVersion,
        /// Folder or zip archive to upload. In a folder, Lote follows symbolic links, and leaves
        /// out empty folders and the keys of clusters. To keep links, upload an archive from `zip
        /// -ry`
        #[arg(value_name = "PATH")]
        zip: PathBuf,
        /// Make this the application's default version.
        #[arg(long)]
        default: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete a version of an application; nodes keep their installed copies.
    Delete {
        /// Id of the application
        name: ApplicationId,
        /// Version of the package
        #[arg(id = "package-version", value_name = "VERSION")]
        version: PackageVersion,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: AppCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            AppCommand::Package(PackageCommand::Add { name, version, zip, default, common }) => {
                let client = client(&common)?;
                add_package(&client, &name, &version, &zip, default).await?;

                let package = PackageReference { application: name, version: Some(version) };
                let text = format!("{package} has been added and is ready to use");
                print_result(common.output, &json!({ "added": package.to_string() }), &text)?;
            }
            AppCommand::Package(PackageCommand::Delete { name, version, common }) => {
                delete_package(&client(&common)?, &name, &version).await?;

                let package = PackageReference { application: name, version: Some(version) };
                let text = format!("{package} has been deleted");
                print_result(common.output, &json!({ "deleted": package.to_string() }), &text)?;
            }
            AppCommand::List { common } => {
                let response = client(&common)?.call(routes::LIST_APPLICATIONS).await?;
                let text = render_table(&response.read()?);
                print_result(common.output, &response.json()?, &text)?;
            }
            AppCommand::Set { name, default_version, allow_updates, display_name, common } => {
                let body = ApplicationSettingsRequest {
                    default_version: default_version.as_ref().map(PackageVersion::to_string),
                    allow_updates,
                    display_name,
                };
                let client = client(&common)?;
                let changed =
                    client.call(routes::SET_APPLICATION.at([name.as_str()]).body(&body)?).await;
                explain_missing_version(&client, &name, default_version.as_ref(), changed).await?;

                let text = format!("{name} has been updated");
                print_result(common.output, &json!({ "changed": name.to_string() }), &text)?;
            }
            AppCommand::Delete { name, common } => {
                match client(&common)?.call(routes::REMOVE_APPLICATION.at([name.as_str()])).await {
                    Err(error) if has_code(&error, Code::OperationInvalidForCurrentState) => {
                        let hint = format!("use `lote app package delete {name} VERSION` for each");
                        return Err(error.context(hint));
                    }
                    deleted => drop(deleted?),
                }

                let text = format!("{name} has been deleted");
                print_result(common.output, &json!({ "deleted": name.to_string() }), &text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

/// Clarifies the error, because the cluster reports a missing version and a missing application in
/// the same way.
async fn explain_missing_version<T>(
    client: &Client,
    name: &ApplicationId,
    version: Option<&PackageVersion>,
    result: anyhow::Result<T>,
) -> anyhow::Result<T> {
    if let (Err(error), Some(version)) = (&result, version)
        && has_code(error, Code::ApplicationNotFound)
    {
        let list = client.ask(routes::LIST_APPLICATIONS).await?;
        ensure!(
            list.applications.iter().all(|application| application.id != name.as_str()),
            "`{name}` has no version `{version}`; `lote app list` shows its versions"
        );
    }
    result
}

fn find_application<'a>(
    list: &'a ApplicationList,
    name: &ApplicationId,
) -> Option<&'a ApplicationSummary> {
    list.applications.iter().find(|application| application.id.eq_ignore_ascii_case(name.as_str()))
}

fn find_package<'a>(
    application: &'a ApplicationSummary,
    version: &PackageVersion,
) -> Option<&'a PackageSummary> {
    application.packages.iter().find(|known| known.version.eq_ignore_ascii_case(version.as_str()))
}

async fn add_package(
    client: &Client,
    name: &ApplicationId,
    version: &PackageVersion,
    source: &Path,
    is_default: bool,
) -> anyhow::Result<()> {
    let list = client.ask(routes::LIST_APPLICATIONS).await?;
    let replaced = find_application(&list, name)
        .filter(|application| find_package(application, version).is_some());
    let container = list.container.as_deref().unwrap_or(APPLICATIONS_CONTAINER);
    let blob = blob_name(name, version);

    // Without updates the cluster will refuse the activation, so the stored content must stay.
    if replaced.is_none_or(|application| application.allow_updates) {
        let packed = source.is_dir().then(|| pack_folder::pack(source)).transpose()?;
        let zip = packed.as_ref().map_or(source, |archive| archive.path());
        let length = check_zip(zip)?;

        client.ensure_container(container).await?;
        client.put_blob_file(container, &blob, zip, length).await?;
    }

    let activation = routes::ACTIVATE_PACKAGE.at([name.as_str(), version.as_str()]);
    if let Err(error) = client.call(activation.body(&ActivationRequest { is_default })?).await {
        // After any other failure, the package may be in use.
        let is_refused = error_status(&error).is_some_and(|status| status < 500);
        if is_refused
            && replaced.is_none()
            && let Err(cleanup) = client.delete_blob(container, &blob).await
        {
            note!("could not delete the uploaded file `{container}/{blob}`: {cleanup:#}");
        }
        return Err(error);
    }

    if replaced.is_some() {
        note!(
            "nodes that have installed {name}:{version} keep the old files; to update them, add a \
             new version"
        );
    }
    Ok(())
}

async fn delete_package(
    client: &Client,
    name: &ApplicationId,
    version: &PackageVersion,
) -> anyhow::Result<()> {
    let list = client.ask(routes::LIST_APPLICATIONS).await?;
    let pools = client.ask_list(azure_routes::LIST_POOLS, usize::MAX).await?;
    let application = find_application(&list, name);

    let deleted = client.call(routes::DELETE_PACKAGE.at([name.as_str(), version.as_str()])).await;
    explain_missing_version(client, name, Some(version), deleted).await?;

    let default = application.and_then(|application| application.default_version.as_ref());
    let means_deleted = |used: &PackageName| {
        let used_version = used.version.as_ref().or(default);
        used.application_id.eq_ignore_ascii_case(name.as_str())
            && used_version.is_some_and(|used| used.eq_ignore_ascii_case(version.as_str()))
    };
    for BatchPool { id, application_package_references: used, .. } in &pools {
        if used.iter().any(|used| means_deleted(used)) {
            note!(
                "warning: the pool `{id}` uses {name}:{version}, so its tasks may now fail; choose \
                 another version with `lote app set {name} --default-version VERSION` or `lote \
                 pool set {id} --app {name}:VERSION`"
            );
        }
    }

    // Each person has a separate container.
    let package = application.and_then(|application| find_package(application, version));
    let container = package.and_then(|package| package.container.as_deref());
    let container = container.unwrap_or(APPLICATIONS_CONTAINER);
    let removed = client.delete_blob(container, &blob_name(name, version)).await;
    removed.context("the package has been deleted, but its file is still in storage")
}

/// Refuses a file that nodes could not unpack, and returns its length.
fn check_zip(zip: &Path) -> anyhow::Result<u64> {
    let context = || format!("could not read {}", zip.display());
    let length = std::fs::metadata(zip).with_context(context)?.len();
    ensure!(
        length <= ZIP_BYTES_MAX,
        "{} is {length} bytes long, but the maximum size of a package is {ZIP_BYTES_MAX} bytes",
        zip.display()
    );

    let mut signature = [0; 4];
    let mut file = std::fs::File::open(zip).with_context(context)?;
    let is_zip = std::io::Read::read_exact(&mut file, &mut signature).is_ok()
        && ZIP_SIGNATURES.contains(&&signature[..]);
    ensure!(
        is_zip,
        "there is no zip header in {}; a package must be a folder or a zip file, created for \
         example with `zip -r app.zip bin lib`",
        zip.display()
    );
    lote_shared::package_zip::check(zip).with_context(|| {
        format!(
            "{} was rejected, because no node could unpack it (create the archive with `zip -r`)",
            zip.display()
        )
    })?;

    Ok(length)
}

fn render_table(list: &ApplicationList) -> String {
    let mut rows = Vec::new();
    for application in &list.applications {
        for package in &application.packages {
            let is_default = application.default_version.as_ref() == Some(&package.version);
            let mark = if is_default { "default" } else { "" };
            let cells = [&application.id, &package.version, mark, &package.last_activation_time];
            rows.push(cells.map(one_line).to_vec());
        }
    }
    table(&["APPLICATION", "VERSION", "", "ACTIVATED"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[test]
    fn packages_are_listed_by_application() {
        let found = json!({
            "applications": [
                {
                    "id": "blender",
                    "defaultVersion": "2.8",
                    "packages": [
                        { "version": "2.7", "lastActivationTime": "noon" },
                        { "version": "2.8", "lastActivationTime": "later" },
                    ],
                },
                { "id": "empty", "defaultVersion": null, "packages": [] },
            ],
        });
        let text = render_table(&ApplicationList::deserialize(&found).unwrap());
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert!(
            lines[1].starts_with("blender")
                && lines[1].ends_with("noon")
                && !lines[1].contains("default")
        );
        assert!(lines[2].contains("2.8") && lines[2].contains("default"));
    }
}
