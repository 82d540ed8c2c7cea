//! The size catalogue: the cores and memory that a node of a vmSize takes from its host
//! (`pools-and-nodes.md` §1).
//!
//! Every name is a valid size. Names are case-insensitive, and an unlisted name gets the entry `*`.
//! The common cloud sizes are listed with their real cores and memory, because programs written for
//! the cloud use them. A name may also state the cores: `3cores`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The cores and memory that a node takes from its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeSize {
    pub cores: u32,
    pub memory_mib: u64,
}

/// The name of the fallback entry for sizes that are not listed.
pub const FALLBACK_NAME: &str = "*";
const DEFAULT_SIZE: NodeSize = NodeSize { cores: 1, memory_mib: 1_024 };

/// The built-in sizes as (name, cores, memory in MiB). Do not change the cores: the state machine
/// computes each user's usage from them.
const BUILT_IN_SIZES: [(&str, u32, u64); 30] = [
    ("standard_a1_v2", 1, 2_048),
    ("standard_a2_v2", 2, 4_096),
    ("standard_a4_v2", 4, 8_192),
    ("standard_a8_v2", 8, 16_384),
    ("standard_d1_v2", 1, 3_584),
    ("standard_d2_v2", 2, 7_168),
    ("standard_d3_v2", 4, 14_336),
    ("standard_d4_v2", 8, 28_672),
    ("standard_d2_v3", 2, 8_192),
    ("standard_d4_v3", 4, 16_384),
    ("standard_d8_v3", 8, 32_768),
    ("standard_d2s_v3", 2, 8_192),
    ("standard_d4s_v3", 4, 16_384),
    ("standard_d8s_v3", 8, 32_768),
    ("standard_d16s_v3", 16, 65_536),
    ("standard_d32s_v3", 32, 131_072),
    ("standard_d2s_v5", 2, 8_192),
    ("standard_d4s_v5", 4, 16_384),
    ("standard_d8s_v5", 8, 32_768),
    ("standard_ds1_v2", 1, 3_584),
    ("standard_ds2_v2", 2, 7_168),
    ("standard_ds3_v2", 4, 14_336),
    ("standard_e2s_v3", 2, 16_384),
    ("standard_e4s_v3", 4, 32_768),
    ("standard_f2s_v2", 2, 4_096),
    ("standard_f4s_v2", 4, 8_192),
    ("standard_f8s_v2", 8, 16_384),
    ("standard_f16s_v2", 16, 32_768),
    ("standard_b1s", 1, 1_024),
    ("standard_b2s", 2, 4_096),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalogue {
    sizes: BTreeMap<String, NodeSize>,
}

impl Default for Catalogue {
    fn default() -> Self {
        let common = BUILT_IN_SIZES.iter().map(|(name, cores, memory_mib)| {
            ((*name).to_owned(), NodeSize { cores: *cores, memory_mib: *memory_mib })
        });
        let sizes = common.chain([(FALLBACK_NAME.to_owned(), DEFAULT_SIZE)]).collect();
        Catalogue { sizes }
    }
}

/// Returns the size name for this number of cores. Such a size has the memory of the fallback entry
/// `*`.
pub fn name_for_cores(cores: u32) -> String {
    format!("{cores}cores")
}

/// Parses the number of cores from a name such as `3cores`.
pub fn parse_cores(name: &str) -> Option<u32> {
    let digits = name.to_ascii_lowercase().strip_suffix("cores")?.to_owned();
    let cores = digits.parse().ok()?;
    (name_for_cores(cores) == digits + "cores" && cores > 0).then_some(cores)
}

impl Catalogue {
    /// The sizes that every coordinator knows.
    pub fn common() -> &'static Catalogue {
        static COMMON_SIZES: LazyLock<Catalogue> = LazyLock::new(Catalogue::default);
        &COMMON_SIZES
    }

    /// Adds or replaces an entry; `*` is the one for unknown names.
    pub fn set(&mut self, name: &str, size: NodeSize) {
        self.sizes.insert(name.to_ascii_lowercase(), size);
    }

    /// Names with an entry of their own.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.sizes.keys().map(String::as_str).filter(|name| *name != FALLBACK_NAME)
    }

    /// Whether the name has its own size, instead of falling back to the entry `*`.
    pub fn lists(&self, name: &str) -> bool {
        self.sizes.contains_key(&name.to_ascii_lowercase()) || parse_cores(name).is_some()
    }

    /// Looks up a size by name, ignoring case. Every size takes at least one core.
    pub fn size(&self, name: &str) -> NodeSize {
        let size = self.sizes.get(&name.to_ascii_lowercase()).copied().unwrap_or_else(|| {
            let fallback = self.sizes.get(FALLBACK_NAME).copied().unwrap_or(DEFAULT_SIZE);
            NodeSize { cores: parse_cores(name).unwrap_or(fallback.cores), ..fallback }
        });
        NodeSize { cores: size.cores.max(1), ..size }
    }

    /// Largest legal `taskSlotsPerNode` of a size: min(4 × cores, 256).
    pub fn slots_max(&self, name: &str) -> u16 {
        u16::try_from(self.size(name).cores.saturating_mul(4).min(256)).unwrap_or(256)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_any_case_and_unknown_ones_take_the_default() {
        let mut catalogue = Catalogue::default();
        assert_eq!(catalogue.size("STANDARD_D2s_v3"), NodeSize { cores: 2, memory_mib: 8_192 });
        assert_eq!(catalogue.size("my-own"), DEFAULT_SIZE);
        catalogue.set("*", NodeSize { cores: 3, memory_mib: 5 });
        catalogue.set("My-Own", NodeSize { cores: 0, memory_mib: 6 });
        assert_eq!(catalogue.size("elsewhere").cores, 3);
        assert_eq!(catalogue.size("MY-OWN"), NodeSize { cores: 1, memory_mib: 6 });
        assert_eq!(catalogue.slots_max("standard_a1_v2"), 4);
        catalogue.set("huge", NodeSize { cores: 1_000, memory_mib: 1 });
        assert_eq!(catalogue.slots_max("huge"), 256);
    }

    #[test]
    fn a_name_may_tell_the_cores() {
        let catalogue = Catalogue::default();
        assert_eq!(catalogue.size(&name_for_cores(3)), NodeSize { cores: 3, ..DEFAULT_SIZE });
        assert_eq!((catalogue.size("12Cores").cores, catalogue.slots_max("12Cores")), (12, 48));
        for name in ["0cores", "03cores", "+3cores", "cores", "3 cores", "99999999999cores"] {
            assert!(!catalogue.lists(name) && catalogue.size(name) == DEFAULT_SIZE, "{name}");
        }
    }
}
