//! What the state and the scheduler need to know about Azure's properties of a pool.

use super::{ParsedProperties, PropertyError, PropertyFacts, parse_member};
use crate::model::pools::node_system;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

const MACHINE: &str = "virtualMachineConfiguration";
/// The members of a machine's configuration that cannot contain keys.
const PUBLIC_MACHINE_MEMBERS: [&str; 2] = ["imageReference", "nodeAgentSKUId"];

/// The `others` of a pool.
pub type PoolProperties = ParsedProperties<PoolFacts>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolFacts {
    agent_system: Option<String>,
    has_containers: bool,
    has_identity: bool,
    has_mounts: bool,
}

#[derive(Default, Deserialize)]
struct MachineConfiguration {
    #[serde(rename = "nodeAgentSKUId")]
    node_agent: Option<String>,
    #[serde(rename = "containerConfiguration")]
    containers: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct PoolIdentity {
    #[serde(rename = "type")]
    kind: Option<String>,
}

impl PropertyFacts for PoolFacts {
    fn parse(members: &Map<String, Value>) -> Result<PoolFacts, PropertyError> {
        let machine: MachineConfiguration = parse_member(members, MACHINE)?.unwrap_or_default();
        let identity: PoolIdentity = parse_member(members, "identity")?.unwrap_or_default();
        let mounts: Option<Vec<IgnoredAny>> = parse_member(members, "mountConfiguration")?;

        Ok(PoolFacts {
            agent_system: machine.node_agent.as_deref().map(node_system::system_name),
            has_containers: machine.containers.is_some(),
            has_identity: identity.kind.is_some_and(|kind| !kind.eq_ignore_ascii_case("none")),
            has_mounts: mounts.is_some_and(|mounts| !mounts.is_empty()),
        })
    }
}

impl PoolProperties {
    /// The operating system that the pool's node agent names.
    pub fn agent_system(&self) -> Option<&str> {
        self.facts.agent_system.as_deref()
    }

    pub fn has_container_configuration(&self) -> bool {
        self.facts.has_containers
    }

    /// Whether the pool was given a managed identity.
    pub fn has_identity(&self) -> bool {
        self.facts.has_identity
    }

    pub fn has_mounts(&self) -> bool {
        self.facts.has_mounts
    }

    /// Leaves only the image and the node agent of the machine's configuration.
    pub fn redact_machine(&mut self) {
        let Some(mut machine) = self.text.get::<Map<String, Value>>(MACHINE) else { return };
        machine.retain(|name, _| PUBLIC_MACHINE_MEMBERS.contains(&name.as_str()));

        self.text.set(MACHINE, machine.into());
        self.facts.has_containers = false;
    }
}
