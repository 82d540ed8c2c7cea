//! Compiles only if every public Rust path of the releases still resolves, with the methods, fields
//! and variants of its types. Release 5a9d32bd still had the paths of the earlier ones.
//!
//! `cargo xtask verify` checks this program; it does nothing when it runs. To fix an error here,
//! add the old name to `released_paths.rs` in its crate.

#![allow(unused_imports, irrefutable_let_patterns, reason = "resolving the names is the test")]

macro_rules! names {
    ($($module:ident)::+ : $($name:ident)*) => {
        const _: () = {
            use $($module)::+ as module;
            $(use module::$name as _;)*
        };
    };
}

macro_rules! methods {
    ($type:ty : $($name:ident)*) => {
        const _: fn() = || {
            $(let _ = <$type>::$name;)*
        };
    };
}

macro_rules! fields {
    ($type:ty : $($name:tt)*) => {
        const _: fn(&$type) = |value| {
            $(let _ = &value.$name;)*
        };
    };
}

macro_rules! variants {
    ($($segment:ident)::+ : $($name:ident($($field:tt)*))*) => {
        const _: () = {
            use $($segment)::+ as Enum;
            const _: fn(&Enum) = |value| {
                $(if let Enum::$name { $($field: _,)* .. } = value {})*
            };
        };
    };
}

include!("5a9d32bd/rust-paths.in");
include!("da4d1c04/rust-paths.in");
include!("c1bbbf64/rust-paths.in");
include!("a6ab4321/rust-paths.in");
include!("d3852c45/rust-paths.in");
include!("2086a74e/rust-paths.in");

fn main() {}
