//! Places tasks sequentially with the placement algorithm, as `node/core` does. A slot's first placer offers
//! it to the best candidate, and to the next best after each rejection. A task that no node accepts is
//! dropped, because capacity is never freed.

use crate::fleet::{Figures, Node};
use crate::ids::Ids;
use crate::openb::{Machine, Task};
use crate::views::{Sight, Views};
use orbweave_model::{Label, Labels, NodeId};
use orbweave_scheduler::candidate::{Candidate, Choice, Need};
use orbweave_scheduler::policy::Policy;
use orbweave_scheduler::verdict::Verdict;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

/// The result of placing all tasks.
#[derive(Debug, Default)]
pub struct Placed {
    /// GPU demand placed, in thousandths of a GPU.
    pub gpu_milli: u64,
    /// Number of offers that candidates rejected.
    pub refusals: u32,
}

pub fn place(machines: &[Machine], tasks: &[Task], sight: Sight) -> Placed {
    let mut rng = ChaCha8Rng::from_seed([1; 32]);
    let ids = Ids::new(machines.len());
    let labels: Vec<Labels> = machines.iter().map(labels).collect();
    let mut fleet: Vec<Node> = machines.iter().map(Node::new).collect();
    let mut views = Views::new(sight, &fleet);
    let (policy, mut placed) = (Policy::default(), Placed::default());
    for (number, task) in tasks.iter().enumerate() {
        views.advance(&fleet);
        let (workload, requires) = (format!("task-{number}"), task.requires());
        let need = Need {
            workload: &workload,
            slot: 0,
            requires: &requires,
            resources: task.resources(),
            policy: &policy,
            imports: &[],
        };
        let placer = ids.placer(&workload, 0);
        let view = views.of(placer, &fleet);
        let candidate = |(node, known): (usize, &Figures)| Candidate {
            load: known.tasks,
            ..Candidate::new(ids.of(node), &labels[node], known.free)
        };
        let mut candidates: Vec<Candidate> = view.iter().enumerate().map(candidate).collect();
        while let Some(best) = best(need, &candidates, &mut rng) {
            let asked = ids.index(best);
            let fits = fleet[asked].fits(task);
            if fits {
                fleet[asked].take(task);
                placed.gpu_milli += u64::from(task.gpu_milli());
            }
            views.answer(placer, asked, fleet[asked].figures());
            if fits {
                break;
            }
            placed.refusals += 1;
            candidates[asked].hindrance = Some(Verdict::StaleView);
        }
    }
    placed
}

/// Returns the candidate to which a placer would send its offer.
pub fn best(need: Need<'_>, candidates: &[Candidate<'_>], rng: &mut ChaCha8Rng) -> Option<NodeId> {
    Choice::new(need, candidates).best(rng).map(|(node, _)| node)
}

fn labels(machine: &Machine) -> Labels {
    let model = Some(machine.model).filter(|model| !model.is_empty());
    model.map(|model| Label { key: "gpu".into(), value: model.into() }).into_iter().collect()
}
