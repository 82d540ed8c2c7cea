//! Tests with real coordinators and workers in one process, over real sockets. They are one
//! program, because each program would link both servers again.

mod cluster_store;
mod fake_host;
mod leadership;
mod pool_actor_restarts;
mod swarm;
