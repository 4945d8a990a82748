//! Parses Rust source, and blanks out its comments, literals and tests while preserving line numbers.

use proc_macro2::{Span, TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

/// Parses a source file.
///
/// # Panics
///
/// Panics if the text is not Rust.
pub fn parse(source: &str) -> syn::File {
    syn::parse_file(source)
        .unwrap_or_else(|error| panic!("line {}: {error}\n{source}", error.span().start().line))
}

/// Returns the source with comments, strings and character literals blanked out.
pub fn code_only(source: &str) -> String {
    let mut code: Vec<u8> = source.bytes().map(blank).collect();
    let mut keep =
        |span: Span| code[span.byte_range()].copy_from_slice(&source.as_bytes()[span.byte_range()]);
    let mut pending: Vec<TokenStream> = source.parse().into_iter().collect();
    while let Some(tokens) = pending.pop() {
        for token in tokens {
            match token {
                // A doc comment becomes an attribute, whose tokens have the comment's span.
                _ if ["//", "/*"]
                    .iter()
                    .any(|start| source[token.span().byte_range()].starts_with(start)) => {}
                TokenTree::Group(group) => {
                    keep(group.span_open());
                    keep(group.span_close());
                    pending.push(group.stream());
                }
                TokenTree::Literal(literal) if literal.to_string().contains(['"', '\'']) => {}
                other => keep(other.span()),
            }
        }
    }
    String::from_utf8_lossy(&code).into_owned()
}

/// Like [`code_only`], and also blanks out the items that only tests compile.
pub fn product_code(source: &str) -> String {
    struct Eraser(Vec<u8>);

    impl Eraser {
        fn erase(&mut self, span: Span) {
            self.0[span.byte_range()].iter_mut().for_each(|byte| *byte = blank(*byte));
        }
    }

    impl Visit<'_> for Eraser {
        fn visit_item(&mut self, item: &syn::Item) {
            if is_for_tests(attributes(item)) {
                self.erase(item.span())
            } else {
                visit::visit_item(self, item)
            }
        }

        fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
            if is_for_tests(&method.attrs) {
                self.erase(method.span())
            } else {
                visit::visit_impl_item_fn(self, method)
            }
        }
    }

    let mut eraser = Eraser(code_only(source).into_bytes());
    eraser.visit_file(&parse(source));
    String::from_utf8_lossy(&eraser.0).into_owned()
}

fn blank(byte: u8) -> u8 {
    if byte == b'\n' { byte } else { b' ' }
}

pub(crate) fn is_for_tests(attributes: &[syn::Attribute]) -> bool {
    let is_test = |list: &syn::MetaList| list.path.is_ident("cfg") && list.tokens.to_string() == "test";
    attributes.iter().any(|attribute| attribute.meta.require_list().is_ok_and(is_test))
}

pub(crate) fn attributes(item: &syn::Item) -> &[syn::Attribute] {
    use syn::Item::{Const, Enum, Fn, Impl, Macro, Mod, Static, Struct, Trait, Type, Use};
    match item {
        Const(syn::ItemConst { attrs, .. })
        | Enum(syn::ItemEnum { attrs, .. })
        | Fn(syn::ItemFn { attrs, .. })
        | Impl(syn::ItemImpl { attrs, .. })
        | Macro(syn::ItemMacro { attrs, .. })
        | Mod(syn::ItemMod { attrs, .. })
        | Static(syn::ItemStatic { attrs, .. })
        | Struct(syn::ItemStruct { attrs, .. })
        | Trait(syn::ItemTrait { attrs, .. })
        | Type(syn::ItemType { attrs, .. })
        | Use(syn::ItemUse { attrs, .. }) => attrs,
        _ => &[],
    }
}

/// Returns the 1-based numbers of the lines that contain `word`. A match that is part of a longer identifier
/// is ignored.
pub fn lines_with(code: &str, word: &str) -> Vec<usize> {
    let inside = |c: Option<char>| c.is_some_and(is_word_char);
    let starts_with_word_char = inside(word.chars().next());
    let ends_with_word_char = inside(word.chars().next_back());
    code.lines()
        .enumerate()
        .filter(|(_, line)| {
            line.match_indices(word).any(|(at, _)| {
                let before = inside(line[..at].chars().next_back());
                let after = inside(line[at + word.len()..].chars().next());
                let is_part_of_longer = (starts_with_word_char && before) || (ends_with_word_char && after);
                !is_part_of_longer
            })
        })
        .map(|(i, _)| i + 1)
        .collect()
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
