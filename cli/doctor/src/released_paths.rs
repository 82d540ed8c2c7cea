//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::DoctorArguments as Arguments;
    pub use crate::probe_programs as probes;
}
