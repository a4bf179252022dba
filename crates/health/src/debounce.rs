//! Hides the problems that last only a moment, such as during an election or a restart of the data plane.

use node_base::handles::problems::Problem;

/// A problem is listed once this many rounds have found it.
const ROUNDS_TO_BEGIN: u32 = 3;

/// A problem is dropped once this many rounds in a row have not found it, so an intermittent one stays listed.
const ROUNDS_TO_END: u32 = 2;

/// The problems that recent rounds have found.
#[derive(Debug, Default)]
pub(crate) struct Debounce {
    suspects: Vec<Suspect>,
}

#[derive(Debug)]
struct Suspect {
    problem: Problem,
    /// The previous round's wording. A new one is listed only if it repeats, because each change is gossiped.
    latest: Problem,
    rounds_found: u32,
    rounds_missed: u32,
}

impl Debounce {
    /// Takes the result of one round, and returns the problems that have lasted.
    pub(super) fn update(&mut self, mut problems: Vec<Problem>) -> Vec<Problem> {
        for suspect in &mut self.suspects {
            let Some(index) = problems.iter().position(|problem| problem.identity() == suspect.problem.identity())
            else {
                suspect.rounds_missed += 1;
                continue;
            };

            let problem = problems.remove(index);
            if problem == suspect.latest {
                suspect.problem = problem.clone();
            }
            suspect.latest = problem;
            suspect.rounds_found = suspect.rounds_found.saturating_add(1);
            suspect.rounds_missed = 0;
        }

        self.suspects.retain(|suspect| suspect.rounds_missed < ROUNDS_TO_END);
        for problem in problems {
            self.suspects.push(Suspect { latest: problem.clone(), problem, rounds_found: 1, rounds_missed: 0 });
        }

        let lasting = self.suspects.iter().filter(|suspect| suspect.rounds_found >= ROUNDS_TO_BEGIN);
        lasting.map(|suspect| suspect.problem.clone()).collect()
    }
}
