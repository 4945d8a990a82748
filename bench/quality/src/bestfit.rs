//! The best-fit baseline: a central scheduler that sees the true state of every GPU, and assigns each task to
//! the node with the least free capacity that fits it.

use crate::fleet::Node;
use crate::openb::{Machine, Task};

/// Places the tasks by best fit and returns the GPU demand placed, in thousandths of a GPU.
pub fn place(machines: &[Machine], tasks: &[Task]) -> u64 {
    let mut fleet: Vec<Node> = machines.iter().map(Node::new).collect();
    let mut placed = 0;
    for task in tasks {
        let fitting = fleet.iter_mut().filter(|node| node.fits(task));
        if let Some(node) = fitting.min_by_key(|node| node.room()) {
            node.take(task);
            placed += u64::from(task.gpu_milli());
        }
    }
    placed
}
