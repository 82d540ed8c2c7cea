//! Records the options of the command line as they were typed, so that a check covers every option
//! without a list of them.

use crate::submit::SubmitArguments;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

/// The id and the value of each argument on the command line that has a `{`.
#[derive(Debug, Default)]
pub(in crate::submit) struct OptionsWithBraces(Vec<(String, String)>);

impl OptionsWithBraces {
    /// The long name and the value of each such option.
    pub fn by_long_name(&self) -> Vec<(String, &str)> {
        if self.0.is_empty() {
            return Vec::new();
        }

        let definition = SubmitArguments::augment_args(Command::new("submit"));
        let long_name = |id: &str| {
            let argument = definition.get_arguments().find(|argument| argument.get_id() == id)?;
            argument.get_long().map(str::to_owned)
        };
        self.0.iter().filter_map(|(id, value)| Some((long_name(id)?, value.as_str()))).collect()
    }
}

impl FromArgMatches for OptionsWithBraces {
    fn from_arg_matches(matches: &ArgMatches) -> Result<OptionsWithBraces, clap::Error> {
        let mut options = Vec::new();
        for id in matches.ids().map(clap::Id::as_str) {
            // The global options of other commands are listed too, but cannot be read here.
            let Ok(Some(values)) = matches.try_get_raw(id) else { continue };
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }

            let texts = values.filter_map(|value| value.to_str());
            let with_braces = texts.filter(|text| text.contains('{'));
            options.extend(with_braces.map(|text| (id.to_owned(), text.to_owned())));
        }
        Ok(OptionsWithBraces(options))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = OptionsWithBraces::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for OptionsWithBraces {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
