//! What workloads may use of the world outside the mesh: as nodes announce it, and for people.

use orbweave_api::uses::{ContainerView, FileView, StoreView, UsesView};
use orbweave_core::Node;
use orbweave_model::uses::{ContainerUse, Destination, HAS_FILES, HAS_FOLDER, HAS_SHARED_STORES, PROVIDES};
use orbweave_model::{Label, Labels, WorkloadName, limit};

/// The labels of this node, and those by which others know that it provides, whether guests have files there, and which
/// folders it has.
pub fn announced<'f>(labels: &Labels, has_files: bool, folders: impl Iterator<Item = &'f String>) -> Labels {
    let room = limit::LABELS_MAX.saturating_sub(labels.len());
    let provides = std::iter::once(PROVIDES.to_owned()).chain(has_files.then(|| HAS_FILES.to_owned()));
    let provides = provides.chain(folders.map(|name| format!("{HAS_FOLDER}{name}")));
    let provides = provides.chain([HAS_SHARED_STORES.to_owned()]).take(room);
    labels.iter().map(label).chain(provides.map(|key| label((&key, "1")))).collect()
}

/// The labels that somebody gave a node.
pub fn shown(labels: &Labels) -> Labels {
    let is_given =
        |key: &str| ![PROVIDES, HAS_FILES, HAS_SHARED_STORES].contains(&key) && !key.starts_with(HAS_FOLDER);
    labels.iter().filter(|(key, _)| is_given(key)).map(label).collect()
}

fn label((key, value): (&str, &str)) -> Label {
    Label { key: key.to_owned(), value: value.to_owned() }
}

/// What a workload may use; none where its manifest names nothing.
pub fn view(node: &Node, workload: &WorkloadName) -> Option<UsesView> {
    let uses = node.uses_of(workload).filter(|uses| !uses.is_empty())?;
    let texts = |destinations: &[Destination]| destinations.iter().map(ToString::to_string).collect();
    let stores = uses.stores.iter().map(|(name, store)| {
        (name.clone(), StoreView { url: store.url.clone(), secret: store.secret.clone() })
    });
    let containers = uses.containers.iter().map(|(name, container)| {
        let ContainerUse { mesh, folder, s3, region, secret, .. } = container.clone();
        (name.clone(), ContainerView { mesh, folder, s3, region, secret })
    });
    let files =
        uses.files.iter().map(|(path, used)| (path.clone(), FileView { scratch_bytes: used.bytes_max }));
    Some(UsesView {
        config: uses.config.clone(),
        http: texts(&uses.http),
        tcp: texts(&uses.tcp),
        keyvalue: stores.collect(),
        blobstore: containers.collect(),
        files: files.collect(),
        secrets: uses.secrets.iter().map(|(name, used)| (name.clone(), texts(&used.hosts))).collect(),
    })
}
