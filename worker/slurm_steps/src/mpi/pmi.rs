//! The server of PMI-1, through which the ranks of MPICH and its relatives find each other. Pure.
//!
//! A rank writes one line of `name=value` words to an inherited socket, and waits for one line in
//! return.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum length of a request in bytes.
pub const LINE_MAX: usize = 4_096;
const KEY_MAX: usize = 256;
const VALUE_MAX: usize = 1_024;
const VALUES_PER_RANK_MAX: usize = 1_024;
const MAPPING_KEY: &str = "PMI_process_mapping";

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PmiEffect {
    /// A line for this rank, without its line break.
    Answer(u32, String),
    Joined,
    Finalized,
    /// The rank ends the whole program with this exit code.
    Abort(u8),
    /// The request cannot be served, for this reason.
    Refuse(String),
}

#[derive(Debug)]
pub struct PmiServer {
    name: String,
    size: usize,
    values: BTreeMap<String, String>,
    at_barrier: BTreeSet<u32>,
}

impl PmiServer {
    /// Creates the server. `nodes` has the node of each rank. `name` must differ between programs
    /// on one machine.
    pub fn new(name: &str, nodes: &[u32]) -> PmiServer {
        // Omit a mapping that is too long; the ranks then compare their host names.
        let mapping = Some(format_mapping(nodes)).filter(|text| text.len() < VALUE_MAX);
        let values = mapping.map(|text| (MAPPING_KEY.to_owned(), text)).into_iter().collect();
        PmiServer { name: name.to_owned(), size: nodes.len(), values, at_barrier: BTreeSet::new() }
    }

    pub fn handle(&mut self, rank: u32, line: &str) -> Vec<PmiEffect> {
        let field = |name: &str| {
            let mut pairs = line.split_ascii_whitespace().filter_map(|field| field.split_once('='));
            pairs.find(|(found, _)| *found == name).map_or("", |(_, value)| value)
        };
        let answer = |text: &str| PmiEffect::Answer(rank, format!("cmd={text}"));

        let effect = match field("cmd") {
            "init" if field("pmi_version") == "1" => {
                return vec![
                    PmiEffect::Joined,
                    answer("response_to_init pmi_version=1 pmi_subversion=1 rc=0"),
                ];
            }
            "init" => PmiEffect::Refuse(
                "the program uses PMI-2, which is not supported; link it with an MPI library that \
                 uses PMI-1 or PMIx"
                    .to_owned(),
            ),
            "finalize" => return vec![PmiEffect::Finalized, answer("finalize_ack")],
            "abort" => PmiEffect::Abort(
                field("exitcode").parse::<i32>().map_or(1, |code| code.to_le_bytes()[0]),
            ),
            "get_maxes" => answer(&format!(
                "maxes kvsname_max=256 keylen_max={KEY_MAX} vallen_max={VALUE_MAX}"
            )),
            "get_appnum" => answer("appnum appnum=0"),
            "get_universe_size" => answer(&format!("universe_size size={}", self.size)),
            "get_my_kvsname" => answer(&format!("my_kvsname kvsname={}", self.name)),
            "put" if self.put(field("key"), field("value")) => {
                answer("put_result rc=0 msg=success")
            }
            "put" => answer("put_result rc=-1 msg=too_much_data"),
            "get" => match self.values.get(field("key")) {
                Some(value) => answer(&format!("get_result rc=0 msg=success value={value}")),
                None => answer("get_result rc=-1 msg=key_not_found value=unknown"),
            },
            "barrier_in" => return self.enter_barrier(rank),
            _ => {
                let request: String = line.chars().take(40).collect();
                PmiEffect::Refuse(format!(
                    "srun does not support the request {request:?}; start the program with mpirun"
                ))
            }
        };
        vec![effect]
    }

    fn put(&mut self, key: &str, value: &str) -> bool {
        let fits = key.len() <= KEY_MAX
            && value.len() <= VALUE_MAX
            && self.values.len() < self.size * VALUES_PER_RANK_MAX;
        if fits {
            self.values.insert(key.to_owned(), value.to_owned());
        }
        fits
    }

    fn enter_barrier(&mut self, rank: u32) -> Vec<PmiEffect> {
        self.at_barrier.insert(rank);
        if self.at_barrier.len() < self.size {
            return Vec::new();
        }

        let ranks = std::mem::take(&mut self.at_barrier).into_iter();
        ranks.map(|rank| PmiEffect::Answer(rank, "cmd=barrier_out".to_owned())).collect()
    }
}

/// Formats the process mapping as blocks of (first node, number of nodes, ranks per node).
fn format_mapping(nodes: &[u32]) -> String {
    let runs: Vec<(u32, usize)> = nodes.chunk_by(u32::eq).map(|run| (run[0], run.len())).collect();
    let blocks = runs.chunk_by(|previous, next| previous.0 + 1 == next.0 && previous.1 == next.1);
    let blocks: String =
        blocks.map(|block| format!(",({},{},{})", block[0].0, block.len(), block[0].1)).collect();
    format!("(vector{blocks})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_read_after_a_barrier_what_others_have_put() {
        let mut server = PmiServer::new("j", &[0, 1]);
        let answer = |rank, text: &str| PmiEffect::Answer(rank, text.to_owned());
        server.handle(0, "cmd=put kvsname=j key=card value=port=7");
        assert_eq!(server.handle(0, "cmd=barrier_in"), []);
        assert_eq!(
            server.handle(1, "cmd=barrier_in"),
            [0, 1].map(|rank| answer(rank, "cmd=barrier_out"))
        );
        assert_eq!(
            server.handle(1, "cmd=get kvsname=j key=card"),
            [answer(1, "cmd=get_result rc=0 msg=success value=port=7")]
        );
        assert_eq!(server.handle(1, "cmd=abort exitcode=-1"), [PmiEffect::Abort(255)]);
        assert!(matches!(server.handle(1, "mcmd=spawn")[..], [PmiEffect::Refuse(_)]));
    }

    #[test]
    fn the_mapping_names_the_node_of_each_rank() {
        assert_eq!(format_mapping(&[0, 0, 1, 1, 2]), "(vector,(0,2,2),(2,1,1))");
        assert_eq!(format_mapping(&[0, 1, 0, 1]), "(vector,(0,2,1),(0,2,1))");
    }
}
