//! Finds bindings that a reader has to decode.

use crate::syntax::{expressions_in, paths_in};
use quote::ToTokens;
use std::collections::BTreeSet;
use syn::visit::{self, Visit};
use syn::{Expr, Pat};

/// Describes the bindings named `it` in a Rust file, and each `let (a, b) = (x, y);` without
/// `else`. A description starts with the name of the most recently declared function.
///
/// # Errors
/// If `source` does not parse.
pub fn unclear_bindings(source: &str) -> syn::Result<BTreeSet<String>> {
    let mut checker = Checker::default();
    checker.visit_file(&syn::parse_file(source)?);
    Ok(checker.violations)
}

const NAMED_IT: &str = "name `it` for what it is";

#[derive(Default)]
struct Checker {
    function: Option<String>,
    violations: BTreeSet<String>,
}

impl Checker {
    fn report(&mut self, advice: &str) {
        let place = self.function.as_deref().unwrap_or("top of the file");
        self.violations.insert(format!("{place}: {advice}"));
    }
}

impl Visit<'_> for Checker {
    fn visit_signature(&mut self, signature: &syn::Signature) {
        self.function = Some(signature.ident.to_string());
        visit::visit_signature(self, signature);
    }

    fn visit_pat_ident(&mut self, binding: &syn::PatIdent) {
        if binding.ident == "it" {
            self.report(NAMED_IT);
        }
        visit::visit_pat_ident(self, binding);
    }

    fn visit_local(&mut self, local: &syn::Local) {
        let pattern = match &local.pat {
            Pat::Type(typed) => &*typed.pat,
            untyped => untyped,
        };
        if let Some(init) = &local.init
            && init.diverge.is_none()
            && matches!(pattern, Pat::Tuple(_))
            && matches!(*init.expr, Expr::Tuple(_))
        {
            self.report(&format!("write one `let` for each of {}", pattern.to_token_stream()));
        }
        visit::visit_local(self, local);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        // A macro's patterns cannot be told from its expressions, so each use of the name counts.
        if paths_in(call.tokens.clone()).iter().any(|path| *path == ["it"]) {
            self.report(NAMED_IT);
        }
        for expression in expressions_in(call.tokens.clone()) {
            self.visit_expr(&expression);
        }
    }
}
