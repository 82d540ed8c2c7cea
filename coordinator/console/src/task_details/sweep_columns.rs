//! Turns the task inputs of a parameter sweep into the columns of a table.
//!
//! A task stores its parameters joined by spaces. The task's command shows which spaces belong to a
//! value, and which option takes the value.

use crate::format::natural_key;
use lote_types::parse::shell;

/// An input of more words than this is shown as one value.
const WORDS_MAX: usize = 12;
/// Maximum length of an option that becomes a heading.
const OPTION_BYTES_MAX: usize = 32;
/// Maximum number of options kept per value.
const OPTIONS_MAX: usize = 4;

pub struct TaskInput {
    pub text: String,
    parameters: Vec<Parameter>,
}

struct Parameter {
    value: String,
    /// The options that have this value in the command: `lr` for `--lr 0.1` or `lr=0.1`.
    options: Vec<String>,
}

impl TaskInput {
    pub fn new(text: &str, command_line: &str) -> TaskInput {
        let arguments = shell::split(command_line).unwrap_or_default();
        let words: Vec<&str> = text.split(' ').collect();
        let is_argument = |value: &str| {
            let mut prefixes = arguments.iter().filter_map(|argument| argument.strip_suffix(value));
            prefixes.any(|prefix| prefix.is_empty() || prefix.ends_with(['=', '/']))
        };

        // Treat the name as parameters only if all its words occur in the command. Otherwise it is
        // a free-form title.
        let is_sweep = words.len() <= WORDS_MAX
            && words.iter().all(|word| arguments.iter().any(|argument| argument.contains(word)));

        let mut parameters = Vec::new();
        let mut rest = if is_sweep { &words[..] } else { &[] };
        while !rest.is_empty() {
            let length = (2..=rest.len())
                .rev()
                .find(|length| is_argument(&rest[..*length].join(" ")))
                .unwrap_or(1);
            parameters.push(Parameter {
                value: rest[..length].join(" "),
                options: find_options(&arguments, rest[0]),
            });
            rest = &rest[length..];
        }

        TaskInput { text: text.to_owned(), parameters }
    }

    /// Names the task by its parameters, each with its option if that is known: `lr=0.1 seed=2`.
    pub fn describe(&self) -> String {
        if self.parameters.len() < 2 {
            return self.text.clone();
        }

        let describe = |(index, parameter): (usize, &Parameter)| {
            // Parameters of equal value have the same options, so they take those in turn.
            let is_equal = |other: &&Parameter| other.value == parameter.value;
            let turn = self.parameters[..index].iter().filter(is_equal).count();
            let count = self.parameters.iter().filter(is_equal).count();
            match parameter.options.get(turn).filter(|_| parameter.options.len() == count) {
                Some(option) => format!("{option}={}", parameter.value),
                None => parameter.value.clone(),
            }
        };
        self.parameters.iter().enumerate().map(describe).collect::<Vec<_>>().join(" ")
    }

    /// Returns the parameter with this 1-based number, or the whole input for column 0.
    pub fn cell(&self, column: usize) -> &str {
        match column.checked_sub(1) {
            Some(index) => self.parameters.get(index).map_or("", |parameter| &parameter.value),
            None => &self.text,
        }
    }
}

/// Finds the options whose value begins with the word `value`, also inside the script of a shell.
fn find_options(arguments: &[String], value: &str) -> Vec<String> {
    let words: Vec<&str> =
        arguments.iter().flat_map(|argument| argument.split([' ', ';', '\n'])).collect();

    let separate = words
        .windows(2)
        .filter(|pair| pair[1] == value)
        .filter_map(|pair| pair[0].strip_prefix("--"));
    let joined = words.iter().filter_map(|word| word.strip_suffix(value)?.strip_suffix('='));
    let is_name = |name: &&str| {
        (1..=OPTION_BYTES_MAX).contains(&name.len())
            && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
    };

    separate
        .chain(joined)
        .map(|name| name.trim_start_matches('-'))
        .filter(is_name)
        .take(OPTIONS_MAX)
        .map(str::to_owned)
        .collect()
}

/// Returns the number and heading of each column: one per parameter if all inputs have equally
/// many, or else one for the whole input.
pub fn columns(inputs: &[&TaskInput]) -> Vec<(usize, String)> {
    let Some(first) = inputs.first() else { return Vec::new() };
    let count = first.parameters.len();
    if count < 2 || inputs.iter().any(|input| input.parameters.len() != count) {
        return vec![(0, "Input".to_owned())];
    }

    let column = |index: usize| {
        let is_common = |option: &&String| {
            inputs.iter().all(|input| input.parameters[index].options.contains(option))
        };
        let common: Vec<&String> =
            first.parameters[index].options.iter().filter(is_common).collect();
        (
            index + 1,
            if let [option] = common[..] { option.clone() } else { format!("Input {}", index + 1) },
        )
    };
    (0..count).map(column).collect()
}

/// Orders cells: numbers by value, then text. A number is never NaN, so any two keys compare.
#[derive(Debug, PartialEq, PartialOrd)]
pub enum SortKey {
    Number(f64),
    Text(String),
}

impl SortKey {
    pub fn from_cell(cell: &str) -> SortKey {
        let number = cell.parse::<f64>().ok().filter(|number| !number.is_nan());
        number.map_or_else(|| SortKey::Text(natural_key(cell)), SortKey::Number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the headings with the cells of the first task.
    fn table(tasks: &[(&str, &str)]) -> String {
        let inputs: Vec<TaskInput> =
            tasks.iter().map(|(text, command)| TaskInput::new(text, command)).collect();
        let cell = |(column, heading)| format!("{heading}: {}", inputs[0].cell(column));
        columns(&Vec::from_iter(&inputs)).into_iter().map(cell).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn parameters_are_named_by_their_options() {
        assert_eq!(
            table(&[("1 1", "x --lr 1 seed=1"), ("1 2", "x --lr 1 seed=2")]),
            "lr: 1, seed: 1"
        );
        assert_eq!(table(&[("1 1", "x --lr 1 seed=1")]), "Input 1: 1, Input 2: 1");
        assert_eq!(table(&[("a b 2", "x 'a b' --n=2")]), "Input 1: a b, n: 2");
        assert_eq!(table(&[("my cat.jpg", "x 'in/my cat.jpg'")]), "Input: my cat.jpg");
        assert_eq!(table(&[("Frame 7", "x 7")]), "Input: Frame 7");
        assert_eq!(table(&[("a b", "x a b"), ("c", "x c")]), "Input: a b");
    }

    #[test]
    fn a_task_is_named_with_the_options_of_its_parameters() {
        let name = |text, command| TaskInput::new(text, command).describe();
        assert_eq!(name("1 2", "x --lr 1 seed=2"), "lr=1 seed=2");
        assert_eq!(name("1 1", "x --lr 1 seed=1"), "lr=1 seed=1");
        assert_eq!(name("a.txt 2", "x a.txt --n 2"), "a.txt n=2");
        assert_eq!(name("a.txt", "x --in a.txt"), "a.txt");
    }

    #[test]
    fn numbers_sort_by_value() {
        assert!(
            ["-1", "1e-4", "0.01", "9", "10", "f9", "F10", "nan"]
                .map(SortKey::from_cell)
                .is_sorted()
        );
    }
}
