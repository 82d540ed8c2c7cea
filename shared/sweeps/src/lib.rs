//! Turns the templates of a sweep and its values into commands in which each value stays text.
//! Pure: the commands, the console and the leader share this code.
//!
//! Each module uses only those above it:
//!
//! | module | does |
//! | --- | --- |
//! | [`programs`] | finds the shell code among a command's arguments |
//! | [`shell_line`] | parses a line of shell; no other module reads its syntax |
//! | [`quoting`] | fills values into a parsed line |
//! | [`name_patterns`] | finds the names that a line's shell may look for in a folder |
//! | [`pipefail`] | keeps a reader that stops early from failing its pipeline |
//! | [`value_rules`] | refuses the values that would not stay text |
//! | [`templates`] | checks all texts of a sweep that may have placeholders |
//! | [`sweep`] | makes a task of each row of a list |
//! | [`column_names`] | turns the names of columns into numbers |
//! | [`table`] | reads the text of a list or a table |

pub mod column_names;
pub mod name_patterns;
pub mod pipefail;
pub mod programs;
pub mod quoting;
pub mod shell_line;
pub mod sweep;
pub mod table;
pub mod templates;
pub mod value_rules;
