//! End-to-end tests. The Rust tests in `integration/` run a real coordinator in-process, over real
//! sockets. The Python tests in `clients/` use the real client packages
//! (`cargo xtask test clients`). The benchmarks are in `bench/` (`cargo xtask bench`).
