//! Formats numbers and text for display in the console and in a terminal.

/// Formats a size, such as `312 bytes` or `1.4 MiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes == 1 {
        return "1 byte".to_owned();
    }

    let mut value = bytes as f64;
    let mut unit = None;
    for next in UNITS {
        if value < 1024.0 {
            break;
        }
        (value, unit) = (value / 1024.0, Some(next));
    }
    unit.map_or_else(|| format!("{bytes} bytes"), |unit| format!("{value:.1} {unit}"))
}

/// Formats a duration, such as `1 h 22 min`, `4 min 10 s`, `3.2 s` or `40 ms`.
pub fn duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let minutes = ms / 60_000;
    match seconds {
        0 => format!("{ms} ms"),
        1..10 => format!("{}.{} s", seconds, ms % 1_000 / 100),
        10..60 => format!("{seconds} s"),
        60..3_600 => format!("{minutes} min {} s", seconds % 60),
        3_600..172_800 => format!("{} h {} min", minutes / 60, minutes % 60),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A duration in its largest unit: `3 days`, `5 h`, `10 min`, `3 s`.
pub fn age(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3_600 => format!("{} min", seconds / 60),
        seconds @ 3_600..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The beginning of a text from outside, without control characters.
pub fn printable(text: &str, characters_max: usize) -> String {
    text.chars().filter(|character| !character.is_control()).take(characters_max).collect()
}

/// Whether a terminal would obey this character instead of showing it. Line breaks and tabs are
/// harmless.
pub fn is_terminal_control(character: char) -> bool {
    let is_bidirectional = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidirectional || (character.is_control() && !matches!(character, '\n' | '\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_at_a_glance() {
        assert_eq!([312, 1_500_000, 3 << 40].map(size), ["312 bytes", "1.4 MiB", "3.0 TiB"]);
        assert_eq!(duration(40), "40 ms");
        let moments = [3_250, 42_000, 250_000, 4_920_000, 400_000_000];
        assert_eq!(moments.map(duration), ["3.2 s", "42 s", "4 min 10 s", "1 h 22 min", "4 days"]);
        assert_eq!(moments.map(age), ["3 s", "42 s", "4 min", "1 h", "4 days"]);
    }
}
