//! Which file of a crate uses which.
//!
//! A file uses another if it imports or names an item that the other defines, by whatever re-export.
//! `mod x;` and `pub use` only forward names. Method calls name no file and are not detected.

use crate::modules::Crate;
use crate::syntax::{Segments, bindings, paths_in, segments};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::{self, Visit};

/// The names that each file takes from each other file.
pub struct Imports<'a>(BTreeMap<(&'a Path, &'a Path), BTreeSet<String>>);

impl<'a> Imports<'a> {
    /// Collects the imports between the files of `source`.
    pub fn of(source: &'a Crate) -> Self {
        let mut imports = BTreeMap::<_, BTreeSet<_>>::new();
        for (index, module) in source.modules.iter().enumerate() {
            let mut paths = Paths::default();
            module.items.iter().for_each(|item| paths.visit_item(item));
            for item in paths.0.iter().filter_map(|path| source.resolve(index, path)) {
                let from = &*module.file;
                let to = &*source.modules[item.module].file;
                if from != to {
                    imports.entry((from, to)).or_default().insert(item.name);
                }
            }
        }
        Imports(imports)
    }

    /// The imports that are part of a cycle, each as `from -> to: names`.
    pub fn in_cycles(&self) -> Vec<String> {
        self.matching(|from, to| self.leads(to, from))
    }

    /// The imports that break `table`, each as `from -> to: names`.
    ///
    /// A row names a folder, and the sibling modules that it may import, separated by spaces. Imports
    /// from further away are governed by the rows of its parent folders.
    pub fn against(&self, table: &[(&str, &str)]) -> Vec<String> {
        self.matching(|from, to| {
            table.iter().any(|(folder, allowed)| {
                let beside = |name| Path::new(folder).with_file_name(name);
                from.starts_with(folder)
                    && !to.starts_with(folder)
                    && to.starts_with(beside(""))
                    && !allowed
                        .split_whitespace()
                        .any(|name| to.with_extension("").starts_with(beside(name)))
            })
        })
    }

    fn matching(&self, wanted: impl Fn(&Path, &Path) -> bool) -> Vec<String> {
        let imports = self.0.iter().filter(|((from, to), _)| wanted(from, to));
        let lines = imports.map(|((from, to), names)| {
            let names = Vec::from_iter(names.iter().cloned()).join(", ");
            format!("{} -> {}: {names}", from.display(), to.display())
        });
        lines.collect()
    }

    fn leads(&self, start: &Path, goal: &Path) -> bool {
        let mut seen = BTreeSet::new();
        let mut next = vec![start];
        while let Some(file) = next.pop() {
            if seen.insert(file) {
                let onwards = self.0.range((file, Path::new(""))..).map(|(files, _)| *files);
                next.extend(onwards.take_while(|(from, _)| *from == file).map(|(_, to)| to));
            }
        }
        seen.contains(goal)
    }
}

#[derive(Default)]
struct Paths(BTreeSet<Segments>);

impl Visit<'_> for Paths {
    /// A `use` counts as an import by itself, since a trait is used without being named again.
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if matches!(item.vis, syn::Visibility::Inherited) {
            self.0.extend(bindings(&item.tree, &[]).into_iter().map(|(_, path)| path));
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.0.insert(segments(path));
        visit::visit_path(self, path);
    }

    fn visit_token_stream(&mut self, tokens: &proc_macro2::TokenStream) {
        self.0.extend(paths_in(tokens.clone()));
    }
}
