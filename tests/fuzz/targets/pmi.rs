//! Fuzzes requests of PMI-1, the start-up protocol of MPI: each answer must be one short line, sent
//! to a rank that made a request.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_steps::mpi::pmi::{LINE_MAX, PmiEffect, PmiServer};

fuzz_target!(|text: &str| {
    let (mut server, mut open) = (PmiServer::new("job", &[0, 0, 1]), [0_u32; 3]);
    for (rank, line) in (0..3).cycle().zip(text.lines()) {
        open[rank as usize] += 1;
        for effect in server.handle(rank, line) {
            if let PmiEffect::Answer(rank, answer) = effect {
                open[rank as usize] -= 1;
                assert!(answer.len() < LINE_MAX && !answer.contains('\n'), "{answer:?}");
            }
        }
    }
});
