//! The OData parts of list requests: `$filter` ([`filter`]), and continuation tokens and next-page
//! links ([`page`]). Pure; knows nothing of pools, jobs and tasks.

pub mod filter;
pub mod page;

pub use filter::{Field, Filter, Kind, Operators, Value};
