//! Parses container settings in requests, and formats them for responses
//! (`pools-and-nodes.md` §14).

use super::{ValidatedObject, checks};
use crate::api::batch::errors::Error;
use lote_types::model::{Container, ContainerSettings, Mount, MountSource, Registry};
use serde_json::{Value, json};

const MOUNTS: &str = "containerHostBatchBindMounts";

/// Parses the task's `containerSettings`, if present.
pub fn container(task: &mut ValidatedObject) -> Result<Option<Container>, Error> {
    let Some(mut settings) = task.object("containerSettings") else { return Ok(None) };
    let registries = settings.object("registry").map(registry).transpose()?;

    // An empty list differs from an absent list: it means that nothing is mounted.
    let has_mounts = settings.has(MOUNTS);
    let mounts =
        settings.objects(MOUNTS).into_iter().map(mount).collect::<Result<Vec<Mount>, Error>>()?;

    let image = settings.required_text("imageName")?;
    checks::image(&settings.path, &image)?;
    let run_options = settings.text("containerRunOptions").unwrap_or_default();
    let in_image_directory =
        settings.text("workingDirectory").as_deref() == Some("containerImageDefault");

    if has_mounts
        && !in_image_directory
        && !mounts.iter().any(|mount| mount.source == MountSource::Task)
    {
        let reason = "it must be containerImageDefault unless the listed mounts include Task";
        return Err(Error::property(
            &settings.path("workingDirectory"),
            "taskWorkingDirectory",
            reason,
        ));
    }

    Ok(Some(Container {
        settings: ContainerSettings { image, run_options, in_image_directory },
        registries: registries.into_iter().collect(),
        mounts: has_mounts.then_some(mounts),
    }))
}

fn mount(mut mount: ValidatedObject) -> Result<Mount, Error> {
    let source = mount.required_text("source")?;
    let known = MountSource::ALL.into_iter().find(|known| known.as_str() == source);
    let source = known.ok_or_else(|| {
        Error::property(
            &mount.path("source"),
            &source,
            "it is not a data source that can be mounted on this node",
        )
    })?;
    Ok(Mount { source, read_only: mount.boolean("isReadOnly").unwrap_or(false) })
}

/// Parses a task's registry, or an entry of a pool's `containerRegistries`.
pub fn registry(mut registry: ValidatedObject) -> Result<Registry, Error> {
    // No registry knows Lote's identities, so the runtime pulls with the machine's own login.
    // Programs send placeholders for the user name and password beside an identity.
    if registry.has("identityReference") {
        registry.ignore(&["identityReference", "username", "password"]);
    }

    let server = registry.text("registryServer").unwrap_or_default();
    let server = server.trim_start_matches("https://").trim_end_matches('/');
    let server = if server.is_empty() { Registry::DEFAULT_SERVER } else { server }.to_owned();

    let username = registry.text("username").unwrap_or_default();
    let password = registry.text("password").unwrap_or_default();
    if username.is_empty() != password.is_empty() {
        let missing = if username.is_empty() { "username" } else { "password" };
        return Err(Error::missing(&registry.path(missing)));
    }
    if username.contains(':') {
        return Err(Error::property(
            &registry.path("username"),
            &username,
            "it must not contain `:`",
        ));
    }

    let parsed = Registry { server, username, password };
    if !parsed.has_good_name() {
        return Err(Error::property(
            &registry.path("registryServer"),
            &parsed.server,
            "it does not specify a server",
        ));
    }
    Ok(parsed)
}

/// Formats container settings for responses, without the password.
pub fn to_json(container: &Container) -> Value {
    let Container { settings, registries, mounts } = container;
    let mut value = json!({
        "imageName": settings.image,
        "workingDirectory": match settings.in_image_directory {
            true => "containerImageDefault",
            false => "taskWorkingDirectory",
        },
    });

    if !settings.run_options.is_empty() {
        value["containerRunOptions"] = settings.run_options.as_str().into();
    }

    if let Some(registry) = registries.first() {
        value["registry"] = json!({ "registryServer": registry.server });
        if !registry.username.is_empty() {
            value["registry"]["username"] = registry.username.as_str().into();
        }
    }

    if let Some(mounts) = mounts {
        let mounts = mounts
            .iter()
            .map(|mount| json!({ "source": mount.source.as_str(), "isReadOnly": mount.read_only }));
        value[MOUNTS] = mounts.collect();
    }

    value
}
