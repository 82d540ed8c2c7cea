//! How requests reach the cluster: TLS, WebSockets, failover and repetition.

pub(super) mod coordinator_failover;
pub mod outage_retry;
pub mod retry_policy;
pub mod tls;
pub mod websocket;
