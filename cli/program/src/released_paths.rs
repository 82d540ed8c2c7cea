//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::{ExternalSubcommands as Others, ManualFiles as Files};
    pub use lote_client as client;
    pub use lote_client::async_runtime::block_on_current_thread as block_on_one;
    pub use lote_client::find_members::set_drain;
    pub use lote_jobs::{folder, shell};
    pub use lote_shared::clock;
    pub use lote_types::typed::numbers;
}
