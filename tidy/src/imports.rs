//! Finds the imports between the parts of a crate. A part is a top-level module.
//!
//! The analysis follows `mod` declarations from the crate root, and skips items under `#[cfg(test)]`. It reads the
//! paths in the arguments of macros, but does not expand them or resolve method calls.

use crate::rust_text::{self, attributes, is_for_tests};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::{self, Visit};
use syn::{Item, UseTree, Visibility};

/// A reference from one part of a crate to another.
///
/// The items defined in the crate root count as one more part, named after its file (`lib.rs`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The part that contains the reference.
    pub from: String,
    /// The part that it refers to.
    pub to: String,
    /// The file that contains the reference.
    pub file: String,
    /// The line of the reference, counted from 1.
    pub line: usize,
}

/// Returns the imports between the parts of the crate whose root file is `root`.
///
/// `sources` holds the path and text of each file. A name that the root re-exports belongs to the
/// part that it comes from, so a re-export is not itself an import.
pub fn between_parts(root: &str, sources: &[(String, String)]) -> Vec<Import> {
    let (directory, root_name) = root.rsplit_once('/').unwrap_or(("", root));
    let mut krate = Crate { directory, root_name, modules: BTreeMap::new() };
    krate.load(Vec::new(), &[root.to_owned()], sources);
    let mut imports = Vec::new();
    for (path, module) in &krate.modules {
        let from = path.first().map_or(root_name, String::as_str);
        for (line, to) in krate.references(path, module).into_iter().filter(|(_, to)| to != from) {
            imports.push(Import { from: from.to_owned(), to, file: module.file.clone(), line });
        }
    }
    imports
}

struct Crate<'a> {
    directory: &'a str,
    root_name: &'a str,
    /// Keyed by module path. The root has the empty path.
    modules: BTreeMap<Vec<String>, Module>,
}

#[derive(Default)]
struct Module {
    file: String,
    /// The items defined at the top level, each with whether it is `pub` in any form.
    items: BTreeMap<String, bool>,
    /// The paths in top-level `use` declarations.
    uses: Vec<Path>,
    /// All other paths, including single identifiers.
    paths: Vec<Path>,
}

#[derive(Clone, Default)]
struct Path {
    /// The last segment of a glob import is `*`.
    segments: Vec<String>,
    /// The name after `as`.
    alias: Option<String>,
    /// Whether a `pub use` re-exports the path.
    is_public: bool,
    line: usize,
}

impl Path {
    fn push(&mut self, segment: &syn::Ident) {
        self.line = segment.span().start().line;
        if segment != "self" || self.segments.is_empty() {
            self.segments.push(segment.to_string());
        }
    }

    /// The name that a `use` of this path brings into scope.
    fn name(&self) -> &str {
        self.alias.as_ref().or(self.segments.last()).map_or("", String::as_str)
    }
}

impl Crate<'_> {
    /// Loads a module and its descendants from the first of `files` that exists.
    fn load(&mut self, path: Vec<String>, files: &[String], sources: &[(String, String)]) {
        match sources.iter().find(|(file, _)| files.contains(file)) {
            Some((file, text)) => self.add(path, file, &rust_text::parse(text).items, sources),
            None => _ = self.modules.insert(path, Module::default()),
        }
    }

    /// Adds a module with these items, and its descendants.
    fn add(&mut self, path: Vec<String>, file: &str, items: &[Item], sources: &[(String, String)]) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        for item in items.iter().filter(|item| !is_for_tests(attributes(item))) {
            module
                .items
                .extend(name_and_visibility(item).map(|(name, vis)| (name.to_string(), is_public(vis))));
            match item {
                Item::Mod(child) => {
                    let path = [&path[..], &[child.ident.to_string()]].concat();
                    let stem = format!("{}/{}", self.directory, path.join("/"));
                    match &child.content {
                        Some((_, items)) => self.add(path, file, items, sources),
                        None => self.load(path, &[format!("{stem}.rs"), format!("{stem}/mod.rs")], sources),
                    }
                }
                Item::Use(import) => {
                    let start = Path { is_public: is_public(&import.vis), ..Path::default() };
                    module.uses.extend(paths_in_use(start, &import.tree));
                }
                other => module.visit_item(other),
            }
        }
        self.modules.insert(path, module);
    }

    /// Returns the parts that a module refers to, each with the line of the reference.
    fn references(&self, at: &[String], module: &Module) -> BTreeSet<(usize, String)> {
        let is_root_glob = |path: &Path| self.absolute(at, path).is_some_and(|path| path == ["*"]);
        let sees_root = at.is_empty() || module.uses.iter().any(is_root_glob);
        let is_local = |name: &str| {
            !at.is_empty()
                && (module.items.contains_key(name) || module.uses.iter().any(|path| path.name() == name))
        };
        // A deprecated item is re-exported at its released path, which does not make that module depend on it.
        let is_released_path =
            |path: &Path| path.is_public && path.segments.iter().any(|name| name == "compat");
        let uses = module.uses.iter().filter(|path| !at.is_empty() && !is_released_path(path));
        let part = |path: &Path| match self.absolute(at, path) {
            Some(absolute) if !at.is_empty() || path.segments.len() > 1 => self.owner(&absolute),
            // A lone lower-case identifier that matches a module name is a variable or a field.
            _ if path.segments.len() == 1 && self.modules.contains_key(&path.segments) => None,
            _ if sees_root && !is_local(path.segments.first()?) => self.owner(&path.segments),
            _ => None,
        };
        uses.chain(&module.paths).filter_map(|path| Some((path.line, part(path)?))).collect()
    }

    /// Rewrites a path in the module `at` to start at the crate root. Returns `None` unless it starts
    /// with `crate`, `super`, `self` or a child of that module.
    fn absolute(&self, at: &[String], path: &Path) -> Option<Vec<String>> {
        let first = path.segments.first()?;
        let is_child = || self.modules.contains_key(&[at, std::slice::from_ref(first)].concat());
        if !matches!(first.as_str(), "crate" | "super" | "self") && !is_child() {
            return None;
        }
        let mut absolute = at.to_vec();
        for segment in &path.segments {
            match segment.as_str() {
                "crate" => absolute.clear(),
                "super" => _ = absolute.pop(),
                "self" => {}
                _ => absolute.push(segment.clone()),
            }
        }
        Some(absolute)
    }

    /// Returns the part that owns a path from the crate root, or `None` if another crate owns it.
    fn owner(&self, path: &[String]) -> Option<String> {
        let (name, root) = (path.first()?, self.modules.get(&[][..])?);
        let is_part = self.modules.contains_key(&path[..1]);
        // A function can have the name of a module, but only the module has members.
        if is_part && path.len() > 1 {
            return Some(name.clone());
        }
        if let Some(import) = root.uses.iter().find(|import| name != "*" && import.name() == name) {
            return self.absolute(&[], import)?.into_iter().next();
        }
        if root.items.contains_key(name) {
            return Some(if is_part { name } else { self.root_name }.to_owned());
        }
        let source = self.globs(&[], root).find(|(_, source)| self.exports(source, name, &mut Vec::new()));
        source?.1.into_iter().next()
    }

    /// Returns the glob imports of a module that refer to this crate, each with the module that it imports.
    fn globs<'m>(
        &'m self,
        at: &'m [String],
        module: &'m Module,
    ) -> impl Iterator<Item = (&'m Path, Vec<String>)> {
        let globs = module.uses.iter().filter(|path| path.name() == "*");
        globs.filter_map(|glob| Some((glob, self.absolute(at, glob)?.split_last()?.1.to_vec())))
    }

    /// Returns whether a glob import of the module `at` includes `name`.
    fn exports(&self, at: &[String], name: &str, visited: &mut Vec<Vec<String>>) -> bool {
        let Some(module) = self.modules.get(at) else { return false };
        if visited.iter().any(|path| path == at) {
            return false;
        }
        visited.push(at.to_vec());
        module.items.get(name) == Some(&true)
            || module.uses.iter().any(|path| path.is_public && name != "*" && path.name() == name)
            || self
                .globs(at, module)
                .any(|(glob, source)| glob.is_public && self.exports(&source, name, visited))
    }
}

fn is_public(visibility: &Visibility) -> bool {
    !matches!(visibility, Visibility::Inherited)
}

fn name_and_visibility(item: &Item) -> Option<(&syn::Ident, &Visibility)> {
    match item {
        Item::Const(syn::ItemConst { ident, vis, .. })
        | Item::Enum(syn::ItemEnum { ident, vis, .. })
        | Item::Fn(syn::ItemFn { sig: syn::Signature { ident, .. }, vis, .. })
        | Item::Mod(syn::ItemMod { ident, vis, .. })
        | Item::Static(syn::ItemStatic { ident, vis, .. })
        | Item::Struct(syn::ItemStruct { ident, vis, .. })
        | Item::Trait(syn::ItemTrait { ident, vis, .. })
        | Item::Type(syn::ItemType { ident, vis, .. }) => Some((ident, vis)),
        _ => None,
    }
}

/// Returns one path for each name that a `use` imports below `path`.
fn paths_in_use(mut path: Path, tree: &UseTree) -> Vec<Path> {
    match tree {
        UseTree::Group(group) => {
            return group.items.iter().flat_map(|tree| paths_in_use(path.clone(), tree)).collect();
        }
        UseTree::Path(parent) => {
            path.push(&parent.ident);
            return paths_in_use(path, &parent.tree);
        }
        UseTree::Name(name) => path.push(&name.ident),
        UseTree::Rename(rename) => {
            path.push(&rename.ident);
            path.alias = Some(rename.rename.to_string());
        }
        UseTree::Glob(_) => path.segments.push("*".to_owned()),
    }
    vec![path]
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, import: &syn::ItemUse) {
        self.paths.extend(paths_in_use(Path::default(), &import.tree));
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        if !is_for_tests(&method.attrs) {
            visit::visit_impl_item_fn(self, method);
        }
    }

    fn visit_attribute(&mut self, _: &syn::Attribute) {}

    fn visit_visibility(&mut self, _: &Visibility) {}

    fn visit_path(&mut self, source: &syn::Path) {
        let mut path = Path::default();
        source.segments.iter().for_each(|segment| path.push(&segment.ident));
        self.paths.push(path);
        visit::visit_path(self, source);
    }

    /// Collects the sequences of the form `a::b` in the arguments of a macro.
    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        let mut before = String::new();
        for token in tokens.clone() {
            match &token {
                TokenTree::Group(group) => self.visit_token_stream(&group.stream()),
                TokenTree::Ident(name) if before == "::" => {
                    self.paths.last_mut().into_iter().for_each(|path| path.push(name))
                }
                // Fields, methods and lifetimes are not looked up in the module.
                TokenTree::Ident(name) if before != "." && before != "'" => {
                    self.paths.push(Path::default());
                    self.paths.last_mut().into_iter().for_each(|path| path.push(name));
                }
                _ => {}
            }
            match token {
                TokenTree::Punct(punct) => before.push(punct.as_char()),
                _ => before.clear(),
            }
        }
    }
}
