//! The routes for accounts, their keys and users, signing in, and the audit log.

pub mod account_keys;
pub mod audit;
pub mod azure_sign_in;
mod key_use;
pub mod logins;
pub mod people_admin;
