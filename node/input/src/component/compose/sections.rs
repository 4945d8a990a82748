//! Finds the top-level sections of a component without parsing their contents.

use wasm_encoder::ComponentSectionId;
use wasmparser::BinaryReader;

/// Length of a component's magic bytes and version.
const PREAMBLE_BYTES: usize = 8;
/// Name of the custom section that [`orbweave_wasm::pack_files`] appends.
const FILES_SECTION_NAME: &str = "orbweave:files";

struct Section<'a> {
    /// Offset of the section's header in the component.
    start: usize,
    id: u8,
    body: &'a [u8],
}

impl<'a> Section<'a> {
    /// Returns the section's data if it is the custom section `name`.
    fn custom_data(&self, name: &str) -> Option<&'a [u8]> {
        let mut reader = BinaryReader::new(self.body, 0);
        let is_match = self.id == ComponentSectionId::CoreCustom as u8 && reader.read_string().ok()? == name;
        self.body.get(reader.current_position()..).filter(|_| is_match)
    }
}

/// Returns the binaries of the components that are nested directly in `component`.
pub(super) fn nested_components(component: &[u8]) -> impl Iterator<Item = &[u8]> {
    let nested = sections(component).filter(|section| section.id == ComponentSectionId::Component as u8);
    nested.map(|section| section.body)
}

/// Returns the data of the custom section `name`.
pub(super) fn custom_data<'a>(component: &'a [u8], name: &str) -> Option<&'a [u8]> {
    sections(component).find_map(|section| section.custom_data(name))
}

/// Returns the length of a component without its bundled files, which are its last section.
pub(super) fn len_without_files(component: &[u8]) -> usize {
    let files = sections(component).last().filter(|last| last.custom_data(FILES_SECTION_NAME).is_some());
    files.map_or(component.len(), |files| files.start)
}

/// Returns the sections up to the first malformed one.
fn sections(component: &[u8]) -> impl Iterator<Item = Section<'_>> {
    let mut reader = BinaryReader::new(component.get(PREAMBLE_BYTES..).unwrap_or_default(), 0);
    std::iter::from_fn(move || {
        let start = PREAMBLE_BYTES + reader.current_position();
        let (id, len) = (reader.read_u8().ok()?, reader.read_var_u32().ok()?);
        Some(Section { start, id, body: reader.read_bytes(len as usize).ok()? })
    })
}
