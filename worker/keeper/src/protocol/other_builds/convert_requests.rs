//! Converts between today's requests and those of the releases. Pure.

use super::KeeperFeatures;
use super::released_requests::{
    BaseSpawn, Confinement, ReleasedRequest, SpawnLimits, SpawnTerminal, StartOptions,
    UserAndCleanUp,
};
use crate::launch::users::is_pool_id;
use crate::process::ProcessSpec;
use crate::protocol::wire::KeeperRequest;
use lote_types::model::TerminalSize;
use std::io;

pub fn to_released(
    request: KeeperRequest,
    features: KeeperFeatures,
) -> io::Result<ReleasedRequest> {
    Ok(match request {
        KeeperRequest::Start(spec) => released_spawn(*spec, features)?,
        KeeperRequest::Hello => ReleasedRequest::Hello,
        KeeperRequest::Signal { key, signal } => ReleasedRequest::Signal { key, signal },
        KeeperRequest::End { key, grace_ms } => ReleasedRequest::End { key, grace_ms },
        KeeperRequest::List => ReleasedRequest::List,
        KeeperRequest::Deadline { at_ms, lease_ms } => {
            ReleasedRequest::Deadline { at_ms, lease_ms }
        }
        KeeperRequest::Acknowledge { key } => ReleasedRequest::Acknowledge { key },
        KeeperRequest::Shutdown { grace_ms } => ReleasedRequest::Shutdown { grace_ms },
        KeeperRequest::ShareCores(cores) => ReleasedRequest::ShareCores(cores),
    })
}

/// Chooses the request that carries as much of `spec` as the keeper supports. The worker refuses a
/// task that cannot do without the rest.
fn released_spawn(spec: ProcessSpec, features: KeeperFeatures) -> io::Result<ReleasedRequest> {
    let (base, options) = split_spec(spec);
    if features.level > 0 {
        return Ok(ReleasedRequest::Start(base, serde_json::to_string(&options)?));
    }

    let StartOptions {
        more: user_and_clean_up,
        terms: limits,
        is_bound: no_new_privs,
        terminal,
        ..
    } = options;
    Ok(if let Some(TerminalSize { rows, columns }) = terminal {
        ReleasedRequest::SpawnInTerminal(
            base,
            user_and_clean_up,
            limits,
            SpawnTerminal { rows, columns, is_bound: no_new_privs },
        )
    } else if features.no_new_privs && no_new_privs {
        ReleasedRequest::SpawnBound(base, user_and_clean_up, limits)
    } else if features.limits && limits != SpawnLimits::default() {
        ReleasedRequest::SpawnOn(base, user_and_clean_up, limits)
    } else if features.credentials && user_and_clean_up != UserAndCleanUp::default() {
        ReleasedRequest::SpawnWith(base, user_and_clean_up)
    } else {
        ReleasedRequest::Spawn(base)
    })
}

fn split_spec(spec: ProcessSpec) -> (BaseSpawn, StartOptions) {
    let base = BaseSpawn {
        key: spec.key,
        context: spec.context,
        arguments: spec.arguments,
        environment: spec.environment,
        directory: spec.directory,
        stdout: spec.stdout,
        stderr: spec.stderr,
        leave_children: spec.leave_children,
    };

    let options = StartOptions {
        more: UserAndCleanUp {
            credentials: spec.credentials,
            after: spec.clean_up_command,
            after_environment: spec.clean_up_environment,
        },
        terms: SpawnLimits {
            memory_mib: spec.memory_mib,
            cores: spec.cores,
            groups: spec.supplementary_groups,
        },
        confinement: Confinement {
            shares_cores: spec.shares_cores,
            denied_devices: spec.denied_devices,
            private_tmp: spec.private_tmp,
            snapshot: spec.snapshot_mounts,
        },
        is_bound: spec.no_new_privs,
        // The worker has decided about `no_new_privs`, so turn the keeper's own rule off.
        is_person: true,
        terminal: spec.terminal,
        setup: spec.setup,
        spared_until_ms: spec.spared_until_ms,
        memory_grace_ms: spec.memory_grace_ms,
        memory_mark: spec.memory_mark,
        guest_command: spec.guest_command,
        wrapped: spec.wrapped_program,
    };
    (base, options)
}

pub fn from_released(request: ReleasedRequest) -> io::Result<KeeperRequest> {
    let start = |base, options| KeeperRequest::Start(Box::new(join_spec(base, options)));
    let defaults = StartOptions::default();

    Ok(match request {
        ReleasedRequest::Start(base, text) => start(base, serde_json::from_str(&text)?),
        ReleasedRequest::Spawn(base) => start(base, defaults),
        ReleasedRequest::SpawnWith(base, user_and_clean_up) => {
            start(base, StartOptions { more: user_and_clean_up, ..defaults })
        }
        ReleasedRequest::SpawnOn(base, user_and_clean_up, limits) => {
            start(base, StartOptions { more: user_and_clean_up, terms: limits, ..defaults })
        }
        ReleasedRequest::SpawnBound(base, user_and_clean_up, limits) => start(
            base,
            StartOptions { more: user_and_clean_up, terms: limits, is_bound: true, ..defaults },
        ),
        ReleasedRequest::SpawnInTerminal(
            base,
            user_and_clean_up,
            limits,
            SpawnTerminal { rows, columns, is_bound: no_new_privs },
        ) => {
            let terminal = Some(TerminalSize { rows, columns });
            start(
                base,
                StartOptions {
                    more: user_and_clean_up,
                    terms: limits,
                    is_bound: no_new_privs,
                    terminal,
                    ..defaults
                },
            )
        }
        ReleasedRequest::Hello => KeeperRequest::Hello,
        ReleasedRequest::Signal { key, signal } => KeeperRequest::Signal { key, signal },
        ReleasedRequest::End { key, grace_ms } => KeeperRequest::End { key, grace_ms },
        ReleasedRequest::List => KeeperRequest::List,
        ReleasedRequest::Deadline { at_ms, lease_ms } => {
            KeeperRequest::Deadline { at_ms, lease_ms }
        }
        ReleasedRequest::Acknowledge { key } => KeeperRequest::Acknowledge { key },
        ReleasedRequest::Shutdown { grace_ms } => KeeperRequest::Shutdown { grace_ms },
        ReleasedRequest::ShareCores(cores) => KeeperRequest::ShareCores(cores),
    })
}

fn join_spec(base: BaseSpawn, options: StartOptions) -> ProcessSpec {
    let is_pool_user = !options.is_person
        && options.more.credentials.is_some_and(|credentials| is_pool_id(credentials.user));

    ProcessSpec {
        key: base.key,
        context: base.context,
        arguments: base.arguments,
        environment: base.environment,
        directory: base.directory,
        stdout: base.stdout,
        stderr: base.stderr,
        leave_children: base.leave_children,
        credentials: options.more.credentials,
        clean_up_command: options.more.after,
        clean_up_environment: options.more.after_environment,
        memory_mib: options.terms.memory_mib,
        cores: options.terms.cores,
        supplementary_groups: options.terms.groups,
        shares_cores: options.confinement.shares_cores,
        denied_devices: options.confinement.denied_devices,
        private_tmp: options.confinement.private_tmp,
        snapshot_mounts: options.confinement.snapshot,
        no_new_privs: options.is_bound || is_pool_user,
        terminal: options.terminal,
        setup: options.setup,
        spared_until_ms: options.spared_until_ms,
        memory_grace_ms: options.memory_grace_ms,
        memory_mark: options.memory_mark,
        guest_command: options.guest_command,
        wrapped_program: options.wrapped,
        shutdown_grace_ms: None,
        system: None,
        waits_for_leftovers: false,
        result_patterns: Vec::new(),
    }
}
