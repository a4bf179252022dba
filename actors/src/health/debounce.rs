//! Hides the problems that last only a moment, such as during an election or a restart of the data plane.

use crate::context::problems::Problem;

/// A problem is listed once this many rounds have found it.
const ROUNDS_TO_BEGIN: u32 = 3;

/// A problem is dropped once this many rounds in a row have not found it, so an intermittent one stays listed.
const ROUNDS_TO_END: u32 = 2;

/// The problems that recent rounds have found.
#[derive(Debug, Default)]
pub(super) struct Debounce {
    suspects: Vec<Suspect>,
}

#[derive(Debug)]
struct Suspect {
    problem: Problem,
    /// The previous round's wording. A new one is listed only if it repeats, because each change is gossiped.
    latest: Problem,
    found: u32,
    missed: u32,
}

impl Debounce {
    /// Takes the result of one round, and returns the problems that have lasted.
    pub(super) fn update(&mut self, mut found: Vec<Problem>) -> Vec<Problem> {
        for suspect in &mut self.suspects {
            let Some(index) = found.iter().position(|problem| problem.identity() == suspect.problem.identity()) else {
                suspect.missed += 1;
                continue;
            };

            let problem = found.remove(index);
            if problem == suspect.latest {
                suspect.problem = problem.clone();
            }
            suspect.latest = problem;
            suspect.found = suspect.found.saturating_add(1);
            suspect.missed = 0;
        }

        self.suspects.retain(|suspect| suspect.missed < ROUNDS_TO_END);
        for problem in found {
            self.suspects.push(Suspect { latest: problem.clone(), problem, found: 1, missed: 0 });
        }

        let lasting = self.suspects.iter().filter(|suspect| suspect.found >= ROUNDS_TO_BEGIN);
        lasting.map(|suspect| suspect.problem.clone()).collect()
    }
}
