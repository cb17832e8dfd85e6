//! Helpers for reading syntax trees.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Ident, ImplItem, Item, UseTree};

/// A path as it is written, without its generic arguments.
pub type Segments = Vec<String>;

pub fn segments(path: &syn::Path) -> Segments {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// The name that an item defines. Modules have a name space of their own here.
pub fn name_of(item: &Item) -> Option<&Ident> {
    match item {
        Item::Const(item) => Some(&item.ident),
        Item::Enum(item) => Some(&item.ident),
        Item::Fn(item) => Some(&item.sig.ident),
        Item::Macro(item) => item.ident.as_ref(),
        Item::Static(item) => Some(&item.ident),
        Item::Struct(item) => Some(&item.ident),
        Item::Trait(item) => Some(&item.ident),
        Item::Type(item) => Some(&item.ident),
        Item::Union(item) => Some(&item.ident),
        _ => None,
    }
}

/// What a `use` binds: each name with its path. A glob has the name `*`.
pub fn bindings(tree: &UseTree, prefix: &[String]) -> Vec<(String, Segments)> {
    let with = |ident: &Ident| {
        let last = (ident != "self" || prefix.is_empty()).then(|| ident.to_string());
        prefix.iter().cloned().chain(last).collect::<Segments>()
    };
    match tree {
        UseTree::Path(path) => bindings(&path.tree, &with(&path.ident)),
        UseTree::Name(name) => {
            let path = with(&name.ident);
            vec![(path[path.len() - 1].clone(), path)]
        }
        UseTree::Rename(name) => vec![(name.rename.to_string(), with(&name.ident))],
        UseTree::Glob(_) => vec![("*".into(), prefix.to_vec())],
        UseTree::Group(group) => {
            group.items.iter().flat_map(|tree| bindings(tree, prefix)).collect()
        }
    }
}

/// What looks like a path in the arguments of a macro or an attribute, which have no grammar.
pub fn paths_in(tokens: TokenStream) -> Vec<Segments> {
    let mut paths: Vec<Segments> = Vec::new();
    let mut before = String::new();
    for token in tokens {
        match token {
            TokenTree::Punct(punct) => {
                before.push(punct.as_char());
                continue;
            }
            TokenTree::Group(group) => paths.extend(paths_in(group.stream())),
            TokenTree::Ident(ident) => match (before.as_str(), paths.last_mut()) {
                ("::", Some(path)) => path.push(ident.to_string()),
                (".", _) => {}
                _ => paths.push(vec![ident.to_string()]),
            },
            TokenTree::Literal(_) => {}
        }
        before.clear();
    }
    paths
}

/// The largest parts of a macro's arguments that read as expressions.
pub fn expressions_in(tokens: TokenStream) -> Vec<syn::Expr> {
    let parse = |around| syn::parse2(TokenTree::from(Group::new(around, tokens.clone())).into());
    if let Ok(whole) = parse(Delimiter::Parenthesis).or_else(|_| parse(Delimiter::Brace)) {
        return vec![whole];
    }
    let inner = tokens.into_iter().flat_map(|token| match token {
        TokenTree::Group(group) => expressions_in(group.stream()),
        _ => Vec::new(),
    });
    inner.collect()
}

/// Removes the items under `#[cfg(test)]`: a unit test may use and change anything.
pub struct WithoutTests;

impl VisitMut for WithoutTests {
    fn visit_item_mut(&mut self, item: &mut Item) {
        let attributes = match &*item {
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => return,
        };
        if for_tests(attributes) {
            *item = Item::Verbatim(TokenStream::new());
        }
        visit_mut::visit_item_mut(self, item);
    }

    fn visit_item_impl_mut(&mut self, block: &mut syn::ItemImpl) {
        block
            .items
            .retain(|item| !matches!(item, ImplItem::Fn(method) if for_tests(&method.attrs)));
    }
}

fn for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<Ident>().is_ok_and(|condition| condition == "test")
    })
}
