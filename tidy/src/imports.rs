//! Finds the imports between the parts of a crate. A part is a top-level module.
//!
//! The analysis reads source text and follows `mod` declarations from the crate root. It skips
//! comments, literals and items under `#[cfg(test)]`. It does not expand macros or resolve method calls.

use crate::rust_text::{code_only, is_word_char, without_tests};
use std::collections::{BTreeMap, BTreeSet};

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

/// The keywords that are followed by the name of a new item.
const ITEM_KEYWORDS: &[&str] = &["const", "enum", "fn", "mod", "static", "struct", "trait", "type", "union"];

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
    /// The name that a `use` of this path brings into scope.
    fn name(&self) -> &str {
        self.alias.as_ref().or(self.segments.last()).map_or("", String::as_str)
    }
}

impl Crate<'_> {
    /// Loads a module and its descendants from the first of `files` that exists.
    fn load(&mut self, path: Vec<String>, files: &[String], sources: &[(String, String)]) {
        match sources.iter().find(|(file, _)| files.contains(file)) {
            Some((file, text)) => {
                let code = without_tests(&code_only(text));
                self.parse(path, file, &mut Tokens::new(&code), sources);
            }
            None => _ = self.modules.insert(path, Module::default()),
        }
    }

    /// Parses a module up to its closing brace or the end of the file.
    fn parse(&mut self, path: Vec<String>, file: &str, tokens: &mut Tokens, sources: &[(String, String)]) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        let (mut depth, mut is_public) = (0, false);
        while !tokens.peek().is_empty() {
            let token = tokens.peek();
            if token == "mod" && depth == 0 {
                tokens.next();
                let name = tokens.next();
                module.items.insert(name.to_owned(), std::mem::take(&mut is_public));
                let child = [&path[..], &[name.to_owned()]].concat();
                if tokens.next() == "{" {
                    self.parse(child, file, tokens, sources);
                } else {
                    let stem = format!("{}/{}", self.directory, child.join("/"));
                    self.load(child, &[format!("{stem}.rs"), format!("{stem}/mod.rs")], sources);
                }
            } else if token == "use" && depth == 0 {
                tokens.next();
                module.uses.extend(tokens.paths(Path { is_public, ..Path::default() }));
                while !matches!(tokens.next(), "" | ";") {}
                is_public = false;
            } else if token == "pub" {
                tokens.next();
                is_public = true;
            } else if ITEM_KEYWORDS.contains(&token) {
                tokens.next();
                if depth == 0 && !ITEM_KEYWORDS.contains(&tokens.peek()) {
                    *module.items.entry(tokens.peek().to_owned()).or_default() |= is_public;
                }
            } else if is_identifier(token) {
                module.paths.extend(tokens.paths(Path::default()));
            } else {
                match tokens.next() {
                    "}" if depth == 0 => break,
                    "}" => (depth, is_public) = (depth - 1, false),
                    "{" => depth += 1,
                    ";" => is_public = false,
                    // Fields, methods, associated items and lifetimes are not looked up in the module.
                    "." | "::" | "'" if is_identifier(tokens.peek()) => _ = tokens.next(),
                    _ => {}
                }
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
        let uses = module.uses.iter().filter(|_| !at.is_empty());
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

/// The remaining tokens of a file in reverse order, each with its line.
struct Tokens<'a>(Vec<(usize, &'a str)>);

impl<'a> Tokens<'a> {
    /// Splits code into words, `::`, `..` and single punctuation characters.
    fn new(code: &'a str) -> Self {
        let mut tokens = Vec::new();
        for (index, line) in code.lines().enumerate() {
            let mut rest = line.trim_start();
            while let Some(first) = rest.chars().next() {
                let length = match rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()) {
                    0 if rest.starts_with("::") || rest.starts_with("..") => 2,
                    0 => first.len_utf8(),
                    word => word,
                };
                tokens.push((index + 1, &rest[..length]));
                rest = rest[length..].trim_start();
            }
        }
        tokens.reverse();
        Self(tokens)
    }

    /// Returns the next token, or an empty string at the end of the file.
    fn peek(&self) -> &'a str {
        self.0.last().map_or("", |&(_, token)| token)
    }

    fn next(&mut self) -> &'a str {
        self.0.pop().map_or("", |(_, token)| token)
    }

    /// Consumes the next token if it is `token`.
    fn accept(&mut self, token: &str) -> bool {
        self.0.pop_if(|(_, next)| *next == token).is_some()
    }

    /// Parses the rest of `path`. A group such as `a::{b, c::d}` yields one path per member.
    fn paths(&mut self, mut path: Path) -> Vec<Path> {
        while let Some((line, segment)) = self.0.pop_if(|(_, next)| is_identifier(next) || *next == "*") {
            path.line = line;
            if segment != "self" || path.segments.is_empty() {
                path.segments.push(segment.to_owned());
            }
            if !self.accept("::") {
                path.alias = self.0.pop_if(|(_, next)| *next == "as").map(|_| self.peek().to_owned());
                return vec![path];
            }
        }
        if !self.accept("{") {
            return vec![path];
        }
        let mut paths = Vec::new();
        while !self.peek().is_empty() && !self.accept("}") {
            paths.extend(self.paths(path.clone()));
            while !matches!(self.peek(), "" | "}") && self.next() != "," {}
        }
        paths
    }
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(is_word_char)
}
