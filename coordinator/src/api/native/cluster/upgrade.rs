//! `/lote/upgrade/hold` and `/lote/upgrade/release`, and the view of the cluster version. Signed
//! like a Batch request.

use super::members::AdminContext;
use crate::api::batch::RouteAccess;
use crate::api::native::TableRoutes;
use crate::api::native::cluster::admin_error::AdminError;
use crate::engine::Engine;
use crate::membership::version_upgrade::VersionTracker;
use actix_web::web;
use lote_api::cluster::upgrade::{
    BlockingCoordinator, CurrentVersion, SupportedVersionRange, UpgradeStatus,
};
use lote_api::routes;
use lote_core::state::cluster_version::{SupportedVersions, UpgradePlan};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster};

/// Registers the routes. They need the [`AdminContext`] that `members::service` registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::HOLD_UPGRADE, RouteAccess::Operator, hold);
    config.serve(routes::RELEASE_UPGRADE, RouteAccess::Operator, release);
}

pub async fn hold(admin: web::Data<AdminContext>) -> Result<CurrentVersion, AdminError> {
    propose(&admin, Action::VersionHold).await
}

pub async fn release(admin: web::Data<AdminContext>) -> Result<CurrentVersion, AdminError> {
    propose(&admin, Action::VersionRelease).await
}

async fn propose(admin: &AdminContext, action: Action) -> Result<CurrentVersion, AdminError> {
    admin.engine.propose(keys::CLUSTER, action).await??;
    Ok(admin.engine.read(current_version))
}

/// The version facts that are in the replicated state.
fn current_version(cluster: &Cluster) -> CurrentVersion {
    CurrentVersion {
        cluster: cluster.version().0,
        held_since: cluster.version_held().map(|since| since.to_string()),
        rehearsed: cluster.rehearsed().map(str::to_owned),
    }
}

/// The cluster version, whether it is held, the next version according to the coordinators' builds,
/// and the coordinators that delay the upgrade.
pub(crate) fn version_view(engine: &Engine, versions: &VersionTracker) -> UpgradeStatus {
    let current = engine.read(current_version);
    let (next, blockers) = match versions.upgrade_plan() {
        UpgradePlan::Newest => (None, Vec::new()),
        UpgradePlan::Held(to) | UpgradePlan::Raise { to, .. } => (Some(to), Vec::new()),
        UpgradePlan::Waits { to, until } => (Some(to), until),
    };

    let name =
        |peer: &str| engine.read(|cluster| cluster.member(peer).map(|member| member.name.clone()));
    let blockers = blockers.iter().map(|(peer, supported)| BlockingCoordinator {
        name: name(peer),
        peer: peer.clone(),
        supports: supported.as_ref().map(supported_range),
    });
    UpgradeStatus { current, next: next.map(|next| next.0), waits_for: blockers.collect() }
}

pub(crate) fn supported_range(supported: &SupportedVersions) -> SupportedVersionRange {
    SupportedVersionRange { oldest: supported.oldest.0, newest: supported.newest.0 }
}
