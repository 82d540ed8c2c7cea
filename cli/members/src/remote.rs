//! `lote remote`: runs workers of a personal queue on hosts that its user reaches with ssh.

pub(crate) mod folder;
