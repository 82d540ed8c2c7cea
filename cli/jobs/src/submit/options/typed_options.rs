//! Records the options of the command line as they were typed, so that a check covers every option
//! without a list of them.

use crate::submit::option_definitions;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

#[derive(Debug, Default)]
pub struct TypedOptions {
    /// The ids of the arguments on the command line.
    ids: Vec<String>,
    /// The id and the value of each of them that has a `{`.
    with_braces: Vec<(String, String)>,
}

impl TypedOptions {
    pub fn has(&self, id: &str) -> bool {
        self.ids.iter().any(|typed| typed == id)
    }

    /// The long name and the value of each option that has a `{`.
    pub fn with_braces(&self) -> Vec<(String, &str)> {
        if self.with_braces.is_empty() {
            return Vec::new();
        }

        let definition = option_definitions();
        let long_name = |id: &str| {
            let argument = definition.get_arguments().find(|argument| argument.get_id() == id)?;
            argument.get_long().map(str::to_owned)
        };
        self.with_braces
            .iter()
            .filter_map(|(id, value)| Some((long_name(id)?, value.as_str())))
            .collect()
    }
}

impl FromArgMatches for TypedOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<TypedOptions, clap::Error> {
        let mut options = TypedOptions::default();
        for id in matches.ids().map(clap::Id::as_str) {
            // The global options of other commands are listed too, but cannot be read here.
            let Ok(Some(values)) = matches.try_get_raw(id) else { continue };
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }

            let texts = values.filter_map(|value| value.to_str());
            let with_braces = texts.filter(|text| text.contains('{'));
            options.ids.push(id.to_owned());
            options.with_braces.extend(with_braces.map(|text| (id.to_owned(), text.to_owned())));
        }
        Ok(options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = TypedOptions::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for TypedOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
