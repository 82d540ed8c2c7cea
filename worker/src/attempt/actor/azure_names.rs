//! Gives an attempt the proxy that leads Azure's host names to the cluster.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::container;
use crate::attempt::state_machine::AttemptEvent;
use crate::spans::blocking;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_azure_proxy::client_settings::{
    NO_PROXY_VARIABLES, PROXY_VARIABLES, proxy_variables_for_user,
};
use lote_types::model::FailureInfo;
use lote_types::model::azure_names::AzureRoute;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

impl AttemptSubject {
    /// The route for the attempt's proxy; `None` if the attempt gets no proxy.
    pub(super) fn proxy_route(&self) -> Option<&AzureRoute> {
        let route = self.azure_route()?;
        self.container().is_none_or(container::has_host_network).then_some(route)
    }
}

impl AttemptActor {
    pub(super) fn prepare_azure_proxy(&mut self, ctx: &mut Context<Self>) {
        let route = self.plan.subject.proxy_route().expect("the plan has found a route").clone();
        let host = Arc::clone(&self.host);
        let work = blocking(move || host.azure_proxies.find_or_start(route, host.trust.file()));

        self.cancellable = Some(ctx.spawn(work.into_actor(self).map(|found, actor, ctx| {
            let outcome = match found {
                Ok(proxy) => {
                    actor.azure_proxy = Some(proxy);
                    Ok(())
                }
                Err(error) => {
                    let message = format!(
                        "the proxy for Azure's host names cannot start on {}: {error}",
                        actor.host.name
                    );
                    Err(FailureInfo::server("CommandLaunchFailed", message))
                }
            };
            actor.on_event(AttemptEvent::Prepared(outcome), ctx);
        })));
    }

    /// Points the attempt to its proxy, unless the task names a proxy of its own.
    pub(super) fn add_proxy_variables(&self, variables: &mut BTreeMap<String, String>) {
        let Some(proxy) = &self.azure_proxy else { return };
        if PROXY_VARIABLES.iter().any(|name| variables.contains_key(*name)) {
            return;
        }

        let exempt_hosts = NO_PROXY_VARIABLES.iter().find_map(|name| variables.get(*name));
        let exempt_hosts = exempt_hosts.map_or("", String::as_str);
        let is_set = |name: &str| variables.contains_key(name);
        for (name, value) in proxy_variables_for_user(&proxy.url, exempt_hosts, is_set) {
            variables.insert(name.to_owned(), value);
        }

        // A container and a node's system get a bundle of their own.
        if self.plan.sees_machine_files() {
            for (name, value) in proxy.trust.variables() {
                variables.entry(name.to_owned()).or_insert(value);
            }
        }
    }

    /// The file with the authorities that the attempt has to trust, if the machine's do not suffice.
    pub(super) fn trusted_authorities(&self) -> Option<&Path> {
        match &self.azure_proxy {
            Some(proxy) => Some(&proxy.trust.bundle),
            None => self.host.trust.file(),
        }
    }
}
