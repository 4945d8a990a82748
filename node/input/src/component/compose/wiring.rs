//! Connects the imports and exports of a main component and its parts.
//!
//! Interfaces match if their versions are compatible. Imports that no part serves become imports of the
//! composed component, which has the same exports as the main component.

use super::{Part, Role};
use orbweave_failure::Failure;
use std::collections::BTreeSet;
use std::error::Error;
use wac_graph::types::{Package, Types, are_semver_compatible};
use wac_graph::{CompositionGraph, EncodeOptions, NodeId};

const SAME_INTERFACE_HINT: &str = "build the components with the same definition of that interface";

/// An instance of the main component or of a part.
struct Instance {
    /// The component's name in errors.
    label: String,
    node: NodeId,
    /// The imports that are not connected yet.
    open_imports: Vec<String>,
    exports: Vec<String>,
}

/// An export of an instance.
struct Export {
    name: String,
    /// The label of the exporting instance.
    owner: String,
    node: NodeId,
}

/// Returns the composed component, and the interfaces that each part wraps or serves.
pub(super) fn connect(
    main: &[u8],
    parts: &[(Role, Part)],
) -> Result<(Vec<u8>, Vec<BTreeSet<String>>), Failure> {
    let mut graph = CompositionGraph::new();
    let main = Instance::new(&mut graph, "the main component".into(), main)?;
    let mut exports: Vec<Export> =
        main.exports.iter().map(|name| main.export(&mut graph, name)).collect::<Result<_, _>>()?;
    let mut importers = vec![main];
    let mut connected = vec![BTreeSet::new(); parts.len()];
    let with_role = |wanted: Role| {
        let all = parts.iter().enumerate();
        all.filter(move |(_, (role, _))| *role == wanted).map(|(index, (_, part))| (index, part))
    };
    // The last middleware is the innermost.
    for (index, part) in with_role(Role::Middleware).rev() {
        let mut instance = Instance::new(&mut graph, format!("the middleware {}", part.name), &part.bytes)?;
        connected[index] = instance.wrap(&mut graph, &mut exports)?;
        importers.push(instance);
    }
    for (index, part) in with_role(Role::Dependency) {
        let instance = Instance::new(&mut graph, format!("the dependency {}", part.name), &part.bytes)?;
        connected[index] = instance.serve(&mut graph, &mut importers)?;
        importers.push(instance);
    }
    for Export { name, node, .. } in exports {
        graph.export(node, name).map_err(|e| Failure::new(with_causes(&e)))?;
    }
    let conflict = |why: String| {
        Failure::new(format!("the component and its parts do not fit together: {why}"))
            .fix(SAME_INTERFACE_HINT)
    };
    let options = EncodeOptions { define_components: true, validate: false, processor: None };
    let bytes = graph.encode(options).map_err(|e| conflict(with_causes(&e)))?;
    // Validates the types, such as the identity of resources. The code is validated when it is compiled.
    Package::from_bytes("composed", None, &bytes[..], &mut Types::default())
        .map_err(|e| conflict(format!("{e:#}").replace('\n', ": ")))?;
    Ok((bytes, connected))
}

impl Instance {
    fn new(graph: &mut CompositionGraph, label: String, bytes: &[u8]) -> Result<Self, Failure> {
        let package = Package::from_bytes(&label, None, bytes, graph.types_mut())
            .map_err(|e| Failure::new(format!("{label} is invalid: {e:#}")).fix("rebuild the component"))?;
        let world = &graph.types()[package.ty()];
        let open_imports = world.imports.keys().cloned().collect();
        let exports = world.exports.keys().cloned().collect();
        let package = graph.register_package(package).map_err(Failure::new)?;
        Ok(Self { label, node: graph.instantiate(package), open_imports, exports })
    }

    fn export(&self, graph: &mut CompositionGraph, name: &str) -> Result<Export, Failure> {
        let node = graph.alias_instance_export(self.node, name).map_err(Failure::new)?;
        Ok(Export { name: name.to_owned(), owner: self.label.clone(), node })
    }

    /// Connects the open imports that match `export`. Returns whether there were any.
    fn plug(&mut self, graph: &mut CompositionGraph, export: &Export) -> Result<bool, Failure> {
        let matching: Vec<String> =
            self.open_imports.extract_if(.., |import| are_semver_compatible(import, &export.name)).collect();
        for import in &matching {
            graph.set_instantiation_argument(self.node, import, export.node).map_err(|e| {
                let (importer, exporter, why) =
                    (&self.label, &export.owner, with_causes(e.source().unwrap_or(&e)));
                Failure::new(format!(
                    "{importer} imports {import}, but {exporter} exports it with another type: {why}"
                ))
                .fix(SAME_INTERFACE_HINT)
            })?;
        }
        Ok(!matching.is_empty())
    }

    /// Connects this middleware's imports to `exports`, and replaces those that it also exports.
    fn wrap(
        &mut self,
        graph: &mut CompositionGraph,
        exports: &mut [Export],
    ) -> Result<BTreeSet<String>, Failure> {
        let mut wrapped = BTreeSet::new();
        let both: Vec<String> = self.exports.iter().filter(|name| self.imports(name)).cloned().collect();
        for inner in exports.iter_mut() {
            self.plug(graph, inner)?;
            if let Some(own) = both.iter().find(|own| are_semver_compatible(own, &inner.name)) {
                *inner = Export { name: inner.name.clone(), ..self.export(graph, own)? };
                wrapped.insert(without_version(own));
            }
        }
        if !wrapped.is_empty() {
            return Ok(wrapped);
        }
        let (label, inner) = (&self.label, list(exports.iter().map(|export| &export.name)));
        let (problem, fix) = if both.is_empty() {
            (
                format!("imports none of its own exports ({})", list(&self.exports)),
                "use a component that imports and exports that interface, or list this one in `dependencies`",
            )
        } else {
            (format!("wraps {}", list(&both)), "build both with compatible versions of one interface")
        };
        Err(Failure::new(format!("the main component exports {inner}, but {label} {problem}")).fix(fix))
    }

    /// Connects this dependency's exports to the open imports of `importers`.
    fn serve(
        &self,
        graph: &mut CompositionGraph,
        importers: &mut [Self],
    ) -> Result<BTreeSet<String>, Failure> {
        let mut served = BTreeSet::new();
        for name in &self.exports {
            for importer in importers.iter_mut().filter(|importer| importer.imports(name)) {
                let export = self.export(graph, name)?;
                importer.plug(graph, &export)?;
                served.insert(without_version(name));
            }
        }
        if !served.is_empty() {
            return Ok(served);
        }
        let is_other_version =
            |import: &&String| self.exports.iter().any(|own| without_version(own) == without_version(import));
        let mut open = importers.iter().flat_map(|importer| &importer.open_imports);
        let (problem, fix) = match open.find(is_other_version) {
            Some(import) => {
                (format!("the import is {import}"), "build both with compatible versions of that interface")
            }
            None => (
                "no remaining import matches".to_owned(),
                "remove the dependency, or list it after the dependency that imports it",
            ),
        };
        Err(Failure::new(format!("{} exports {}, but {problem}", self.label, list(&self.exports))).fix(fix))
    }

    fn imports(&self, name: &str) -> bool {
        self.open_imports.iter().any(|import| are_semver_compatible(import, name))
    }
}

fn without_version(name: &str) -> String {
    name.split('@').next().unwrap_or(name).to_owned()
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
