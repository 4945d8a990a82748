//! A component's own files: bundled directories that it needs in every deployment, such as Python's standard
//! library. They are listed in a bundled file, so the list survives composition and registries.

use crate::component::outline::ComponentSummary;
use minicbor::bytes::ByteSlice;
use orbweave_model::uses::{is_guest_path, lies_in};
use std::collections::BTreeMap;

/// The bundled file that lists the guest paths of the component's own directories, one on each line.
#[doc(hidden)]
pub const OWN_MOUNTS_FILE: &str = ".orbweave-mounts";
/// Maximum number of lines that are read from that file.
const OWN_MOUNTS_MAX: usize = 4;

type Bundled<'a> = BTreeMap<&'a str, Option<&'a ByteSlice>>;

/// Returns the guest paths of a component's own directories.
#[doc(hidden)]
pub fn own_mounts(component: &[u8]) -> Vec<&str> {
    listed_mounts(&bundled(component).unwrap_or_default())
}

/// Adds a component's own files to `files`, which take precedence.
pub(super) fn keep_own_files(
    component: &[u8],
    mut files: BTreeMap<String, Option<Vec<u8>>>,
) -> BTreeMap<String, Option<Vec<u8>>> {
    let bundled = bundled(component).unwrap_or_default();
    let mounts = listed_mounts(&bundled);
    for (path, bytes) in bundled {
        if path == OWN_MOUNTS_FILE || mounts.iter().any(|dir| lies_in(&format!("/{path}"), dir)) {
            files.entry(path.to_owned()).or_insert_with(|| bytes.map(|bytes| bytes.to_vec()));
        }
    }
    files
}

pub(super) fn bundled(component: &[u8]) -> Option<Bundled<'_>> {
    let assets = ComponentSummary::parse(component).ok()?.assets?;
    minicbor::decode(component.get(assets.byte_range)?).ok()
}

fn listed_mounts<'a>(bundled: &Bundled<'a>) -> Vec<&'a str> {
    let list = bundled.get(OWN_MOUNTS_FILE).copied().flatten().and_then(|list| str::from_utf8(list).ok());
    list.unwrap_or_default().lines().take(OWN_MOUNTS_MAX).filter(|path| is_guest_path(path)).collect()
}
