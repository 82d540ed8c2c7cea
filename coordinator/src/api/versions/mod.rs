//! Routes that only the commands of released builds call. Each is an adapter on a current route, and keeps the release's shape.

pub mod queue;
