//! The true state of a node, including each of its GPUs.
//!
//! A GPU share must fit on a single GPU, and a task that needs a whole GPU needs an idle one. Orbweave's
//! [`Resources`] track only the total free capacity of a node's accelerators, so a placer may offer a task
//! that fits on none of the node's GPUs. In this benchmark the node rejects such an offer, which is the only
//! cause of rejections when placers see the true state. `node/core` checks the same total as the placer, and
//! would accept it.

use crate::openb::{Machine, Task};
use orbweave_model::Resources;

/// Instance capacity of a node, higher than the number of OpenB tasks that any node would run.
const INSTANCES: u32 = 10_000;

#[derive(Debug, Clone)]
pub struct Node {
    cpu_milli: u32,
    memory_mib: u32,
    /// Free capacity of each GPU, in thousandths.
    gpus: Vec<u32>,
    model: &'static str,
    tasks: u32,
}

/// The free resources and task count that a node reports.
#[derive(Debug, Clone, Copy)]
pub struct Figures {
    pub free: Resources,
    pub tasks: u32,
}

impl Node {
    pub fn new(machine: &Machine) -> Self {
        Self {
            cpu_milli: machine.cpu_milli,
            memory_mib: machine.memory_mib,
            gpus: vec![1_000; machine.gpus as usize],
            model: machine.model,
            tasks: 0,
        }
    }

    pub fn fits(&self, task: &Task) -> bool {
        let roomy = self.gpus.iter().filter(|free| **free >= task.share_milli).count();
        self.cpu_milli >= task.cpu_milli
            && self.memory_mib >= task.memory_mib
            && roomy >= task.gpus as usize
            && (task.models.is_empty() || task.models.contains(&self.model))
    }

    /// Allocates resources for a task that fits. Uses the fullest GPUs with enough capacity, regardless of
    /// which scheduler placed the task.
    pub fn take(&mut self, task: &Task) {
        self.cpu_milli -= task.cpu_milli;
        self.memory_mib -= task.memory_mib;
        self.tasks += 1;
        for _ in 0..task.gpus {
            let roomy = self.gpus.iter_mut().filter(|free| **free >= task.share_milli);
            *roomy.min().expect("the task fits") -= task.share_milli;
        }
    }

    /// Returns the free GPU, CPU and memory capacity. GPUs come first because they are the scarce resource.
    pub fn room(&self) -> (u32, u32, u32) {
        (self.gpus.iter().sum(), self.cpu_milli, self.memory_mib)
    }

    pub fn figures(&self) -> Figures {
        let (accelerator_milli, cpu_milli, memory_mib) = self.room();
        let memory_bytes = u64::from(memory_mib) << 20;
        let instances = INSTANCES - self.tasks;
        Figures {
            free: Resources { cpu_milli, memory_bytes, instances, accelerator_milli, power_milliwatt: None },
            tasks: self.tasks,
        }
    }
}
