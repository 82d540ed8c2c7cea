//! The rules by which recent usage counts, which an operator sets.

pub use crate::state::subjects::usage::decay::FairShareRules;
