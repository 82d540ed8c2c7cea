//! Tests with real coordinators and workers in one process, over real sockets. They are one
//! program, because each program would link both servers again.

mod fake_host;
mod leadership;
mod own_storage;
mod pool_groups;
mod swarm;
