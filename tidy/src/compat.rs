//! Checks that released, deprecated items stay in `compat` modules, which no other code uses.
//!
//! The compiler reports every use of a deprecated item. So it is enough to find where that report is silenced, and
//! the paths that name a `compat` module. Both are allowed on a `pub use`, which keeps an item at its released path.

use crate::Finding;
use crate::calls::is_test;
use crate::rust_text::{self, attributes, is_for_tests};
use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

/// The files whose released items have a deprecated type in their signature, and cannot move.
pub const RELEASED_SIGNATURES: &[&str] = &[
    // `Backend::describe` and `Backend::events`.
    "node/api/src/backend.rs",
    "node/host/src/driver/backend.rs",
    // `Why::last_failure`.
    "node/api/src/explanation.rs",
    // `Host::events`.
    "simnet/src/host.rs",
];

/// Finds the uses of deprecated items in a source file. Tests may use them.
pub fn findings(path: &str, source: &str) -> Vec<Finding> {
    let is_compat = path.ends_with("/compat.rs") || path.contains("/compat/");
    if is_compat || is_test(path) || RELEASED_SIGNATURES.contains(&path) {
        return Vec::new();
    }
    let mut uses = DeprecatedUses(Vec::new());
    uses.visit_file(&rust_text::parse(source));
    let message = "only a `compat` module may use a deprecated item: use its successor";
    uses.0.into_iter().map(|span| Finding::at(path, span.start().line, message)).collect()
}

struct DeprecatedUses(Vec<Span>);

impl Visit<'_> for DeprecatedUses {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Use(syn::ItemUse { vis: syn::Visibility::Public(_), .. }) => {}
            _ if is_for_tests(attributes(item)) => {}
            _ => visit::visit_item(self, item),
        }
    }

    fn visit_meta_list(&mut self, list: &syn::MetaList) {
        let is_deprecated = |token: proc_macro2::TokenTree| token.to_string() == "deprecated";
        if (list.path.is_ident("allow") || list.path.is_ident("expect"))
            && list.tokens.clone().into_iter().any(is_deprecated)
        {
            self.0.push(list.span());
        }
    }

    fn visit_use_path(&mut self, path: &syn::UsePath) {
        self.0.extend((path.ident == "compat").then(|| path.ident.span()));
        visit::visit_use_path(self, path);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let mut modules = path.segments.iter().rev().skip(1);
        self.0.extend(modules.find(|module| module.ident == "compat").map(Spanned::span));
        visit::visit_path(self, path);
    }
}
