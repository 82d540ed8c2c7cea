//! Checks that every request of `cargo xtask bench lock` is answered. With `LOTE_SLOW=1`, the
//! coordinator holds a million tasks.

#[path = "../examples/lock.rs"]
#[allow(dead_code, reason = "it is a program as well")]
mod lock;

use lock::ClusterSize;

#[test]
fn every_request_is_answered() {
    let large = std::env::var_os("LOTE_SLOW")
        .map_or(ClusterSize { tasks: 1_000, ..ClusterSize::SMALL }, |_| ClusterSize::LARGE);
    lock::run([ClusterSize::SMALL, large]).unwrap();
}
