//! The OpenB trace: the nodes of a production cluster, and its tasks in order of arrival.
//!
//! The trace has two lists of the same tasks. In one, tasks accept any GPU; in the other, a third of the GPU
//! tasks list the models that they accept. Together the tasks request 98 % of all GPU capacity, so the
//! unplaced demand shows how well they were packed.

use orbweave_model::{Resources, Selector};

const NODES: &str = include_str!("../data/openb-nodes.csv");
const TASKS: &str = include_str!("../data/openb-tasks.csv");

/// The total resources of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Machine {
    pub cpu_milli: u32,
    pub memory_mib: u32,
    pub gpus: u32,
    /// GPU model, or an empty string if the node has no GPUs.
    pub model: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub cpu_milli: u32,
    pub memory_mib: u32,
    pub gpus: u32,
    /// Share of each GPU that the task uses, in thousandths. A task with several GPUs uses them whole.
    pub share_milli: u32,
    /// Accepted GPU models. An empty list accepts any model.
    pub models: Vec<&'static str>,
}

impl Task {
    pub fn gpu_milli(&self) -> u32 {
        self.gpus * self.share_milli
    }

    /// Returns the task's requirements as the [`Resources`] that a manifest would specify.
    pub fn resources(&self) -> Resources {
        Resources {
            cpu_milli: self.cpu_milli,
            memory_bytes: u64::from(self.memory_mib) << 20,
            instances: 1,
            accelerator_milli: self.gpu_milli(),
            power_milliwatt: None,
        }
    }

    pub fn requires(&self) -> Selector {
        if self.models.is_empty() {
            return Selector::default();
        }
        format!("gpu in ({})", self.models.join(", ")).parse().expect("a condition")
    }
}

pub fn machines() -> Vec<Machine> {
    let machine = |[cpu, memory, gpus, model]: [&'static str; 4]| Machine {
        cpu_milli: number(cpu),
        memory_mib: number(memory),
        gpus: number(gpus),
        model,
    };
    rows(NODES).map(machine).collect()
}

/// Returns all tasks. Their GPU model constraints are included only if `by_model` is set.
pub fn tasks(by_model: bool) -> Vec<Task> {
    let task = |[cpu, memory, gpus, share, models]: [&'static str; 5]| Task {
        cpu_milli: number(cpu),
        memory_mib: number(memory),
        gpus: number(gpus),
        share_milli: number(share),
        models: models.split('|').filter(|model| by_model && !model.is_empty()).collect(),
    };
    rows(TASKS).map(task).collect()
}

/// Parses the rows of a CSV file, skipping the header.
fn rows<const COLUMNS: usize>(text: &'static str) -> impl Iterator<Item = [&'static str; COLUMNS]> {
    text.lines().skip(1).map(|line| -> [&'static str; COLUMNS] {
        let cells: Vec<&'static str> = line.split(',').collect();
        cells.try_into().unwrap_or_else(|_| panic!("{line:?} has not {COLUMNS} columns"))
    })
}

fn number(cell: &str) -> u32 {
    cell.parse().unwrap_or_else(|_| panic!("{cell:?} is no number"))
}
