//! What the applying of every command shares, whatever its subject.

pub(super) mod apply_context;

pub(super) mod long_operations;
pub(super) mod precondition;
pub(super) mod stored_message;
