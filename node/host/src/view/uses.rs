//! External resources that workloads may use: the node labels that advertise them, and their API views.

use orbweave_api::uses::{ContainerView, FileView, StoreView, UsesView};
use orbweave_core::Node;
use orbweave_core::sites::{NO_RELAY_LABEL, UPLINK_LABEL};
use orbweave_model::isolation::ISOLATION_LABEL;
use orbweave_model::uses::{
    ContainerUse, Destination, EXTENSIONS_LABEL, FOLDER_INPUT_LABEL, HAS_FILES, HAS_FOLDER,
    LISTEN_LABEL_PREFIX, ListenPort, PLUGIN_LABEL_PREFIX, PROVIDES, PluginInterface, SHARED_STORES_LABEL,
    SITE_LABEL,
};
use orbweave_model::{Label, Labels, WorkloadName, limit};

/// Returns the labels that this node advertises: the operator's labels plus internal ones. The internal
/// labels indicate support for providers, guest files, named directories, shared stores, jobs that read a named
/// directory, plugins, and listening ports. The last one names the zone. `role` comes first, so that no other
/// internal label displaces it.
pub fn advertised_labels<'f>(
    (labels, zone): (&Labels, &str),
    role: Option<(&str, &str)>,
    has_files: bool,
    dirs: impl Iterator<Item = &'f String>,
    plugins: impl Iterator<Item = &'f PluginInterface>,
    listen_ports: &[ListenPort],
) -> Labels {
    let free_slots = limit::LABELS_MAX.saturating_sub(labels.len());
    let mut dirs = dirs.peekable();
    let folder_input = dirs.peek().map(|_| FOLDER_INPUT_LABEL.to_owned());
    let provides = std::iter::once(PROVIDES.to_owned()).chain(has_files.then(|| HAS_FILES.to_owned()));
    let provides = provides.chain(dirs.map(|name| format!("{HAS_FOLDER}{name}")));
    let provides = provides
        .chain([SHARED_STORES_LABEL.to_owned()])
        .chain(folder_input)
        .chain([EXTENSIONS_LABEL.to_owned()])
        .chain(plugins.map(PluginInterface::label))
        .chain(listen_ports.iter().map(|port| port.label()))
        .chain([ISOLATION_LABEL.to_owned()])
        .map(|key| to_label((&key, "1")))
        .chain([to_label((SITE_LABEL, zone))]);
    let provides = role.map(to_label).into_iter().chain(provides).take(free_slots);
    labels.iter().filter(|(key, _)| *key != SITE_LABEL).map(to_label).chain(provides).collect()
}

/// Returns the labels that the operator set, without the internal ones.
pub fn user_labels(labels: &Labels) -> Labels {
    let is_user_label = |key: &str| {
        ![PROVIDES, HAS_FILES, SHARED_STORES_LABEL, EXTENSIONS_LABEL, ISOLATION_LABEL, SITE_LABEL]
            .contains(&key)
            && ![UPLINK_LABEL, NO_RELAY_LABEL].contains(&key)
            && !key.starts_with(HAS_FOLDER)
            && !key.starts_with(PLUGIN_LABEL_PREFIX)
            && !key.starts_with(LISTEN_LABEL_PREFIX)
    };
    labels.iter().filter(|(key, _)| is_user_label(key)).map(to_label).collect()
}

fn to_label((key, value): (&str, &str)) -> Label {
    Label { key: key.to_owned(), value: value.to_owned() }
}

/// Returns the resources that a workload may use, or `None` if its manifest declares none.
pub fn allowed_resources_view(node: &Node, workload: &WorkloadName) -> Option<UsesView> {
    let uses = node.uses_of(workload).filter(|uses| !uses.is_empty())?;
    let texts = |destinations: &[Destination]| destinations.iter().map(ToString::to_string).collect();
    let stores = uses.keyvalue_stores().map(|(name, store)| {
        (name.clone(), StoreView { url: store.url.clone(), secret: store.secret.clone() })
    });
    let containers = uses.containers.iter().map(|(name, container)| {
        let ContainerUse { mesh, folder, s3, region, secret, .. } = container.clone();
        (name.clone(), ContainerView { mesh, folder, s3, region, secret })
    });
    let files =
        uses.files.iter().map(|(path, used)| (path.clone(), FileView { scratch_bytes: used.bytes_max }));
    let view = UsesView {
        config: uses.config.clone(),
        http: texts(&uses.http),
        tcp: texts(&uses.tcp),
        keyvalue: stores.collect(),
        blobstore: containers.collect(),
        files: files.collect(),
        secrets: uses.secrets.iter().map(|(name, used)| (name.clone(), texts(&used.hosts))).collect(),
    };
    // Some settings, such as plugins, are not part of the view.
    (view != UsesView::default()).then_some(view)
}
