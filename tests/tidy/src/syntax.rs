//! Reads the arguments of macros.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

/// What looks like a path in the arguments of a macro or an attribute, which have no grammar.
pub fn paths_in(tokens: TokenStream) -> Vec<Vec<String>> {
    let mut paths: Vec<Vec<String>> = Vec::new();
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
