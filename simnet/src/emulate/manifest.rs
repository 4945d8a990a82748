//! Generates the manifest for a scenario's workload, and a component of the specified size.

use crate::dice::Dice;
use crate::schedule::Deploy;
use std::fmt::Write;

/// The bytes of a minimal WebAssembly component, which uses negligible resources when it runs.
const MINIMAL_COMPONENT: &[u8] = include_bytes!("../../assets/hello-http.wasm");

/// The bytes of the component that an emulated workload runs. It is always the same program, padded to the
/// size that the scenario specifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Component(pub Vec<u8>);

impl Component {
    /// Builds the component for a deployment. Different workloads and releases get different bytes.
    pub fn of(deploy: &Deploy) -> Self {
        let mut bytes = MINIMAL_COMPONENT.to_vec();
        let name = deploy.workload.bytes().fold(0, |hash: u64, byte| hash.wrapping_mul(31) + u64::from(byte));
        let mut dice = Dice::new(name).child(deploy.release);
        let missing = usize::try_from(deploy.bytes).unwrap_or(usize::MAX).saturating_sub(bytes.len());
        let padding: Vec<u8> = std::iter::repeat_with(|| dice.roll() as u8).take(missing.max(8)).collect();
        // Append a custom section (id, length, name and content), which the runtime ignores.
        let body = [&[7][..], b"padding", &padding].concat();
        bytes.push(0);
        write_leb128(&mut bytes, body.len());
        bytes.extend(body);
        Self(bytes)
    }
}

fn write_leb128(bytes: &mut Vec<u8>, mut value: usize) {
    while value > 0x7f {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Returns the manifest for a workload whose component is in `WORKLOAD.wasm`, or `None` if the workload uses
/// settings that this generator does not support.
pub fn manifest(deploy: &Deploy) -> Option<String> {
    let plain = deploy.policy.is_empty()
        && deploy.partition.is_none()
        && deploy.exclusive.is_none()
        && deploy.reconcile.is_none()
        && !deploy.second_publisher
        && !deploy.bad;
    if !plain {
        return None;
    }
    let namespace = deploy.namespace.as_ref().map(|name| format!(", namespace: {name}")).unwrap_or_default();
    let Deploy { workload, release, replicas, cpu_milli, variable, .. } = deploy;
    let mut text = format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: {{ name: {workload}{namespace} }}\nspec:\n  \
         component: {workload}.wasm\n  version: 1.0.{release}\n  replicas: {replicas}\n  resources: {{ cpu: {cpu_milli}m"
    );
    // Writing to a `String` never fails.
    let _ = match deploy.power_milliwatt {
        Some(power) => writeln!(text, ", power: {power}mW }}"),
        None => writeln!(text, " }}"),
    };
    if *variable > 0 {
        let _ = writeln!(text, "  env: {{ VARIABLE: \"{variable}\" }}");
    }
    if !deploy.requires.is_empty() {
        let _ = writeln!(text, "  placement: {{ requires: [\"{}\"] }}", deploy.requires);
    }
    if let Some(rollout) = deploy.rollout {
        let (at_a_time, settle) = (rollout.at_a_time, rollout.settle_ms);
        let _ = writeln!(text, "  update: {{ maxUnavailable: {at_a_time}, settle: {settle}ms }}");
    }
    Some(text)
}
