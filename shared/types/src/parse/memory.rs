//! Amounts of memory.

use std::str::FromStr;

/// An amount of memory as users write it: `4G`, `1.5GiB`, `500M`; a number alone is MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySize {
    mib: u64,
}

impl MemorySize {
    pub fn mib(self) -> u64 {
        self.mib
    }

    #[must_use]
    pub fn times(self, count: u32) -> MemorySize {
        MemorySize { mib: self.mib.saturating_mul(u64::from(count)) }
    }
}

impl FromStr for MemorySize {
    type Err = String;

    fn from_str(text: &str) -> Result<MemorySize, String> {
        let invalid =
            || format!("`{text}` is not an amount of memory; write it like 4G, 1.5G or 500M");
        let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let number: f64 = number.parse().map_err(|_| invalid())?;

        let mib = match unit.trim().to_ascii_lowercase().as_str() {
            "" | "m" | "mi" | "mb" | "mib" => number,
            "k" | "ki" | "kb" | "kib" => number / 1_024.0,
            "g" | "gi" | "gb" | "gib" => number * 1_024.0,
            "t" | "ti" | "tb" | "tib" => number * 1_048_576.0,
            _ => return Err(invalid()),
        };

        match mib.ceil() {
            mib if (1.0..1e12).contains(&mib) => Ok(MemorySize { mib: mib as u64 }),
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_as_people_write_it() {
        for (text, mib) in [
            ("4G", 4_096),
            ("1.5GiB", 1_536),
            ("500M", 500),
            ("500 MB", 500),
            ("4Gi", 4_096),
            ("4096", 4_096),
            ("1t", 1 << 20),
            ("3k", 1),
        ] {
            assert_eq!(text.parse(), Ok(MemorySize { mib }), "{text}");
        }
        for wrong in ["", "G", "4X", "4B", "-1", "0", "4G2", "1e9G", "."] {
            assert!(wrong.parse::<MemorySize>().unwrap_err().contains("4G"), "{wrong}");
        }
    }
}
