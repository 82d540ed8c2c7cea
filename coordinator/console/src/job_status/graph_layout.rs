//! Arranges the boxes of a graph in columns, from left to right.

use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    pub column: usize,
    pub row: usize,
}

/// Places each box to the right of all its dependencies, which are given by their indexes. A cycle
/// is broken at its first box.
pub fn assign_cells(dependencies: &[Vec<usize>]) -> Vec<Cell> {
    let box_count = dependencies.len();

    // For each box: the number of its dependencies, and the boxes that depend on it.
    let mut pending_counts = vec![0_usize; box_count];
    let mut dependents = vec![Vec::new(); box_count];
    for (index, own) in dependencies.iter().enumerate() {
        for dependency in own.iter().filter(|dependency| **dependency != index) {
            pending_counts[index] += 1;
            dependents[*dependency].push(index);
        }
    }

    let mut columns: Vec<usize> = vec![0; box_count];
    let mut is_placed = vec![false; box_count];
    let mut ready: VecDeque<usize> =
        (0..box_count).filter(|index| pending_counts[*index] == 0).collect();
    let mut candidates = 0..box_count;
    loop {
        while let Some(index) = ready.pop_front() {
            if std::mem::replace(&mut is_placed[index], true) {
                continue;
            }
            for dependent in std::mem::take(&mut dependents[index]) {
                pending_counts[dependent] -= 1;
                if !is_placed[dependent] {
                    columns[dependent] = columns[dependent].max(columns[index] + 1);
                }
                if pending_counts[dependent] == 0 {
                    ready.push_back(dependent);
                }
            }
        }

        // If no box is ready, the remaining boxes are blocked by a cycle. Break the cycle at the
        // first unplaced box.
        let Some(first) = candidates.find(|index| !is_placed[*index]) else { break };
        ready.push_back(first);
    }

    let mut cells = Vec::with_capacity(box_count);
    let mut rows = vec![0; box_count];
    for column in columns {
        cells.push(Cell { column, row: rows[column] });
        rows[column] += 1;
    }
    cells
}
