//! Requests and answers about accounts, their users and their credentials.

pub mod accounts;
pub mod credentials;
pub mod people;
