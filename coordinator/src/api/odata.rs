//! The OData parts of list requests: `$filter` ([`filter`]), and continuation tokens and next-page
//! links ([`pagination`]). Pure; knows nothing of pools, jobs and tasks.

pub mod filter;
pub mod pagination;

pub use filter::{FilterField, FilterFieldKind, FilterOperators, FilterValue, ODataFilter};
