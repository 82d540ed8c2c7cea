//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::SimulationOptions as Options;
    pub use crate::oracle::OracleViolation as Violation;
    pub use crate::report::SimulationReport as Report;
    pub use crate::time_series as series;
    pub mod sabotage {
        pub use crate::planted_bugs::*;
        pub use crate::planted_bugs::{
            alter_command as misread, assign_first_fit as whatever_fits,
        };
    }
}

pub mod client {
    pub use crate::client::{
        ClientResponse as Answer, ClientTimer as Timer, SimulatedClients as Clients,
    };
}

pub mod coordinator {
    pub use crate::coordinator::{
        ClientQuery as Question, CoordinatorTimer as Timer, SimulatedCoordinator as Coordinator,
    };
}

pub mod faults {
    pub use crate::faults::{FaultKind as Kind, InjectedFault as Fault};
}

pub mod host {
    pub use crate::host::{HostTimer as Timer, SimulatedHost as Host};
}

pub mod host_keeper {
    pub use crate::host::keeper::{
        KeeperEffect as Effect, KeeperEffects as Effects, KeeperExit as Exit, KeeperTimer as Timer,
        SimulatedKeeper as Keeper,
    };
}

pub mod host_process {
    pub use crate::host::process::ProcessBehaviour as Lifetime;
}

pub mod oracle {
    pub use crate::oracle::OracleViolation as Violation;
}

pub mod raft {
    pub use crate::raft::planted_bugs as bug;
    pub use crate::raft::{RaftCounts as Counts, RaftOptions as Options, RaftReport as Report};
}

pub mod raft_bug {
    pub use crate::raft::planted_bugs::SimulatedLogStore as Adapter;
}

pub mod report {
    pub use crate::report::SimulationReport as Report;
}

pub mod scenario {
    pub use crate::scenario::{InclusiveRange as Between, PlannedFault as Planned};
}

pub mod series {
    pub use crate::time_series::{ClusterSample as Sample, FaultMark as Mark};
}

pub mod world {
    pub use crate::world::{
        DisconnectNotice as Notice, EventQueue as Queue, MachineId as Machine, NetworkPath as Way,
        NetworkSessionId as SessionId, PacketArrival as Arrival, RandomStream as Stream,
        Scheduled as Due, SimulatedNetwork as Network, TraceLine as Line,
        TraceListener as Listener, TraceSource as Source, peer_number as number_of,
    };
}

/// The former names of methods.
mod methods {
    use crate::coordinator::ClientQuery;
    use crate::coordinator::PeerMessage;
    use crate::coordinator::SimulatedCoordinator;
    use crate::host::SimulatedHost;
    use crate::oracle::Oracle;
    use crate::simulation::World;
    use crate::time_series::Percentiles;
    use crate::world::DisconnectNotice;
    use crate::world::MachineId;
    use crate::world::SimulatedNetwork;

    #[doc(hidden)]
    impl Oracle {
        pub fn is_content(&self) -> bool {
            self.is_clean()
        }
    }

    #[doc(hidden)]
    impl Percentiles {
        pub fn of(values: Vec<u64>) -> Percentiles {
            Self::from_values(values)
        }
    }

    #[doc(hidden)]
    impl SimulatedCoordinator {
        pub fn is_still(&self) -> bool {
            self.is_paused()
        }

        pub fn reign(&self) -> Option<u64> {
            self.leader_term()
        }

        pub fn on_mail(&mut self, world: &mut World, mail: PeerMessage) {
            self.on_peer_message(world, mail)
        }

        pub fn ask(&mut self, world: &mut World, request: u64, question: ClientQuery) {
            self.on_client_request(world, request, question)
        }
    }

    #[doc(hidden)]
    impl SimulatedHost {
        pub fn is_still(&self) -> bool {
            self.is_paused()
        }
    }

    #[doc(hidden)]
    impl<M> SimulatedNetwork<M> {
        pub fn letter(
            &mut self,
            now_ms: u64,
            from: MachineId,
            to: MachineId,
        ) -> impl Iterator<Item = u64> + use<M> {
            self.send_datagram(now_ms, from, to)
        }

        pub fn noticed(&mut self, notice: DisconnectNotice) -> bool {
            self.detect_disconnect(notice)
        }
    }
}
