//! Routes and answers for the commands of released builds. Each is an adapter on a current one, and keeps the release's shape.

pub mod job;
pub mod queue;
