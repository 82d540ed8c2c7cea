//! What people type, in commands and in forms, and how it is read.

pub mod duration;
pub mod hostlist;
pub mod lists;
mod memory;
pub mod moment;
pub mod numbers;
pub mod patterns;
pub mod script;
pub mod shell;

pub use memory::Memory;
