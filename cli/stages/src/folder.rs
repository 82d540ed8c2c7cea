//! Stages in the user's folder. Their tasks run as the shell would run them, and Lote observes what
//! they read and write (`docs/development/decisions/0039-stages-in-your-folder.md`).
//!
//! ```text
//!   record ─► plan ─► any stop? ─► save the intention ─► submit ─► wait
//!     ▲                                                              │ the tasks' journals
//!     └───────────────── check what it has built on ◄─ settle ◄──────┘
//! ```
//!
//! **Lote deletes no file of the user, and moves one only in `set_aside`**, when an option asks for
//! that. Each module uses only those below it:
//!
//! * The commands: `make` runs a stage, `tidy` prunes or drops stages, `overview` lists them, and
//!   `history` shows how a file was made. `stored_inputs` checks stages for a stored job.
//! * What they share: `tasks` reads a command's tasks, `jobs` awaits a job, `set_aside` moves
//!   files, `ignored_variables` keeps those of the whole folder, and `workspace` holds the locked
//!   record. `disk` looks at the files.
//! * The rules, which are pure: `settle`, with `former_files` and `attempt`, adds a job's journals
//!   to the record. `stops` and `plan`, with `other_places`, judge a stage through the relations
//!   of `pipeline`.
//! * Their data: `files`, `record` and `paths`.

mod attempt;
mod disk;
mod files;
mod former_files;
pub mod history;
pub(crate) mod ignored_variables;
mod jobs;
pub(crate) mod make;
mod other_places;
pub(crate) mod overview;
mod paths;
mod pipeline;
mod plan;
mod record;
mod set_aside;
mod settle;
mod stops;
pub(crate) mod stored_inputs;
mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod tidy;
mod workspace;
