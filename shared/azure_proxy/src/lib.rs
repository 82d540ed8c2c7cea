//! A local HTTPS proxy that leads Azure's host names to a cluster.
