//! Sets up hosts with contacts files, and jobs with given sizes and running times.

use super::Cluster;
use crate::world::BEGIN;
use orbweave_core::contacts::{ContactProfile, ContactSettings, LinkCapacity};
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::job::ticket::{JobOptions, JobSpec, Pack};
use orbweave_core::node_info::{NodeInfo, NodeRecordFields};
use orbweave_model::{Hash, Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::Release;
use std::time::Duration;

/// When the hosts' contacts files and the satellites' preloaded node records were written.
const PREPARED_AT: Wall = Wall(BEGIN.0 - 60_000);
/// The ID of the command that passes a contacts file to a node.
pub(super) const CONTACTS_FILE_COMMAND: CommandId = CommandId(u64::MAX);

/// The true sizes and running time of a job with one task.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobShape {
    /// Size of the component.
    pub component_bytes: u64,
    /// Size of the input.
    pub input_bytes: u64,
    /// Running time of the task.
    pub running_time: Duration,
    /// Size of the output.
    pub output_bytes: u64,
}

impl Cluster {
    /// Sets the capacity that a host's contacts file states, which is also the true capacity of its contacts.
    /// Call this before the host starts.
    #[doc(hidden)]
    pub fn set_link_capacity(&mut self, i: usize, capacity: LinkCapacity) {
        self.hosts[i].link_capacity = Some(capacity);
    }

    /// Passes a host's contacts file, if it has one, to its node.
    pub(crate) fn load_contacts_file(&mut self, i: usize) {
        let host = &mut self.hosts[i];
        if host.options.plan.is_none() && host.link_capacity.is_none() {
            return;
        }
        let profile = ContactProfile {
            plan: host.options.plan.clone().unwrap_or_default(),
            capacity: host.link_capacity.unwrap_or_default(),
        };
        let profile = Box::new(profile);
        self.pass_input(
            i,
            Input::ContactProfile { id: CONTACTS_FILE_COMMAND, profile, written_at: PREPARED_AT },
        );
    }

    /// Stores each satellite's node record on the ground hosts of the same mesh (island). This is realistic
    /// because every satellite was once on the ground, so the other nodes have its plan before the run starts.
    #[doc(hidden)]
    pub fn preload_satellite_records(&mut self) {
        let (satellites, ground): (Vec<usize>, Vec<usize>) =
            (0..self.hosts.len()).partition(|i| self.is_satellite(*i));
        for satellite in satellites {
            let record = self.initial_node_record(satellite);
            for &i in &ground {
                if self.island_by_host[i] == self.island_by_host[satellite] {
                    self.plant(i, &record);
                }
            }
        }
    }

    fn initial_node_record(&self, i: usize) -> Vec<u8> {
        let host = &self.hosts[i];
        let info = NodeInfo {
            generation: 0,
            addresses: vec![self.host_address(i).to_string()],
            zone: host.options.zone.clone(),
            labels: host.options.labels.clone(),
            capacity: host.options.capacity,
            certificate: host.certificate.clone().into(),
            version: "0.0.0".into(),
            plan: host.options.plan.clone(),
            lives_ms: Some(7 * 24 * 3_600_000),
            denies: None,
            coordinate: None,
            left: None,
        };
        let settings = ContactSettings { capacity: host.link_capacity, plan_written_at: Some(PREPARED_AT) };
        let fields = NodeRecordFields { contact_settings: Some(settings), ..NodeRecordFields::default() };
        let (hlc, body) = (Hlc { wall: PREPARED_AT, count: 0 }, fields.encode_with(&info));
        Record::sign(&host.key, self.world.mesh, RecordKind::NODE, &host.id.to_string(), hlc, body)
    }

    /// Returns the specification of a job with one task, a component of its own and the given shape. The
    /// executors give the job of this name that running time and output size.
    #[doc(hidden)]
    pub fn shaped_job(&mut self, name: &str, shape: JobShape, coordinators: &[usize]) -> JobSpec {
        self.job_shapes.insert(name.to_owned(), shape);
        let input = Pack { hash: Hash::of(format!("input of {name}").as_bytes()), size: shape.input_bytes };
        let spec = self.job(1, 1, coordinators);
        JobSpec {
            release: self.world.release_of(name, 1, shape.component_bytes, false).into(),
            inputs: (input.size > 0).then_some(input).into_iter().collect(),
            task_ms: spec.task_ms + 2 * shape.running_time.as_millis() as u64,
            ..spec
        }
    }

    /// Submits a job from [`Cluster::shaped_job`] with exact estimates of its running time and output size,
    /// and stores its component and input on the host. Returns the command id.
    #[doc(hidden)]
    pub fn submit_shaped_job(&mut self, i: usize, name: &str, spec: &JobSpec) -> u64 {
        let component =
            Release::read(&spec.release, &*self.signature_cache).ok().map(|release| release.blake3);
        self.hosts[i].stored_blobs.extend(spec.inputs.iter().map(|pack| pack.hash).chain(component));
        let mut options = JobOptions::default();
        if let Some(shape) = self.job_shapes.get(name) {
            options.expected_task_ms = Some(shape.running_time.as_millis() as u64);
            options.expected_output_bytes = Some(shape.output_bytes);
        }
        let (hlc, body) = (Hlc { wall: self.wall(), count: 0 }, spec.encode_with(&options));
        let ticket = Record::sign(&self.world.operator, self.world.mesh, RecordKind::JOB, name, hlc, body);
        self.submit_record(i, ticket)
    }
}
