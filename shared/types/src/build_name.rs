//! The name of this build: one word, by which an operator tells the builds of a cluster's members
//! apart.

use std::sync::OnceLock;

static NAME: OnceLock<&str> = OnceLock::new();

/// Sets the build's name at startup, if the program knows more than its version number. Only the
/// first call has an effect.
pub fn set_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

/// Version, commit and commit date, as in `0.11.0+0123abcd.20270105`.
pub fn name() -> &'static str {
    NAME.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}
