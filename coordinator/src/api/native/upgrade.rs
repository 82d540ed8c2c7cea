//! `/lote/upgrade/hold` and `/lote/upgrade/release`, and the view of the cluster version. Signed
//! like a Batch request.

use super::members::{Admin, change};
use crate::api::batch::{For, Pages};
use crate::engine::Engine;
use crate::versions::Versions;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::upgrade::{Awaited, CurrentVersion, Supported, Version};
use lote_core::state::version::{SupportedVersions, UpgradePlan};
use lote_core::state::{Action, Cluster};

/// Registers the routes. They need the [`Admin`] that `members::service` registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::Operator, Method::POST, "/lote/upgrade/hold", hold);
    config.page(For::Operator, Method::POST, "/lote/upgrade/release", release);
}

async fn hold(admin: web::Data<Admin>) -> HttpResponse {
    order(&admin, Action::VersionHold).await
}

async fn release(admin: web::Data<Admin>) -> HttpResponse {
    order(&admin, Action::VersionRelease).await
}

async fn order(admin: &Admin, action: Action) -> HttpResponse {
    change(admin, action, || admin.engine.read(facts)).await
}

/// The version facts that are in the replicated state.
fn facts(cluster: &Cluster) -> CurrentVersion {
    CurrentVersion {
        cluster: cluster.version().0,
        held_since: cluster.version_held().map(|since| since.to_string()),
        rehearsed: cluster.rehearsed().map(str::to_owned),
    }
}

/// The cluster version, whether it is held, the next version according to the coordinators' builds,
/// and the coordinators that delay the upgrade.
pub fn shown(engine: &Engine, versions: &Versions) -> Version {
    let current = engine.read(facts);
    let (next, waits) = match versions.prospect() {
        UpgradePlan::Newest => (None, Vec::new()),
        UpgradePlan::Held(to) | UpgradePlan::Raise { to, .. } => (Some(to), Vec::new()),
        UpgradePlan::Waits { to, until } => (Some(to), until),
    };

    let name =
        |peer: &str| engine.read(|cluster| cluster.member(peer).map(|member| member.name.clone()));
    let waits = waits.iter().map(|(peer, supported)| Awaited {
        name: name(peer),
        peer: peer.clone(),
        supports: supported.as_ref().map(range),
    });
    Version { current, next: next.map(|next| next.0), waits_for: waits.collect() }
}

pub fn range(supported: &SupportedVersions) -> Supported {
    Supported { oldest: supported.oldest.0, newest: supported.newest.0 }
}
