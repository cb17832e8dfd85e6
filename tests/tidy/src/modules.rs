//! The modules of a crate, and which item a path means in each.

use crate::syntax::{Segments, WithoutTests, bindings, name_of};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use syn::Item;
use syn::visit::Visit;
use syn::visit_mut::VisitMut;

/// A library, a program or a test program, without its unit tests.
pub struct Crate {
    /// The crate root comes first.
    pub(crate) modules: Vec<Module>,
}

#[derive(Default)]
pub struct Module {
    pub file: PathBuf,
    /// All items except child modules.
    pub items: Vec<Item>,
    parent: Option<usize>,
    children: BTreeMap<String, usize>,
    /// Names bound by `use`. A `use` inside a function counts for the whole module.
    bindings: Vec<(String, Segments)>,
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.bindings.extend(bindings(&item.tree, &[]));
    }
}

/// An item, by the module that defines it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Definition {
    pub module: usize,
    pub name: String,
}

type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

impl Crate {
    /// Parses the file `root` and its modules. `read` gives a file's text, `None` if there is none.
    ///
    /// # Panics
    /// If a module's file is missing or does not parse.
    pub fn load(root: &Path, read: Read) -> Crate {
        let mut this = Crate { modules: Vec::new() };
        let (file, items) = parse_first(&[root.to_owned()], read);
        this.add(Module { file, ..Module::default() }, items, &root.with_file_name(""), read);
        this
    }

    fn add(&mut self, module: Module, items: Vec<Item>, folder: &Path, read: Read) -> usize {
        let index = self.modules.len();
        self.modules.push(module);
        for item in items {
            let Item::Mod(child) = item else {
                self.modules[index].visit_item(&item);
                self.modules[index].items.push(item);
                continue;
            };
            let name = child.ident.to_string();
            let folder = folder.join(&name);
            let (file, items) = match child.content {
                Some((_, items)) => (self.modules[index].file.clone(), items),
                None => parse_first(&[folder.with_extension("rs"), folder.join("mod.rs")], read),
            };
            let child = Module { file, parent: Some(index), ..Module::default() };
            let child = self.add(child, items, &folder, read);
            self.modules[index].children.insert(name, child);
        }
        index
    }

    /// Whether `inner` is `outer` or lies in it, and so sees what is private there.
    pub(crate) fn within(&self, inner: usize, outer: usize) -> bool {
        std::iter::successors(Some(inner), |at| self.modules[*at].parent).any(|at| at == outer)
    }

    /// The item that `path` means in `module`, through all re-exports; for `Type::member` the type.
    /// `None` for a module, an item of another crate, or an item that a macro defines.
    pub(crate) fn resolve(&self, module: usize, path: &[String]) -> Option<Definition> {
        self.follow(module, path, &[])
    }

    /// `taken` are the bindings on the way here, by module and position: globs may lead in a cycle.
    fn follow(&self, at: usize, path: &[String], taken: &[(usize, usize)]) -> Option<Definition> {
        let (first, rest) = path.split_first()?;
        let module = &self.modules[at];
        let next = match first.as_str() {
            "crate" => Some(0),
            "self" => Some(at),
            "super" => module.parent,
            _ => module.children.get(first).copied(),
        };
        if let Some(next) = next.filter(|_| !rest.is_empty()) {
            return self.follow(next, rest, taken);
        }
        let mut items =
            module.items.iter().filter(|item| rest.is_empty() || !matches!(item, Item::Fn(_)));
        if items.any(|item| name_of(item).is_some_and(|name| name == first)) {
            return Some(Definition { module: at, name: first.clone() });
        }
        let named = module.bindings.iter().any(|(name, _)| name == first);
        let (wanted, rest) = if named { (first.as_str(), rest) } else { ("*", path) };
        let bindings = module.bindings.iter().enumerate();
        bindings
            .filter(|(index, (name, _))| name == wanted && !taken.contains(&(at, *index)))
            .find_map(|(index, (_, target))| {
                self.follow(at, &[target, rest].concat(), &[taken, &[(at, index)]].concat())
            })
    }
}

fn parse_first(candidates: &[PathBuf], read: Read) -> (PathBuf, Vec<Item>) {
    let found = candidates.iter().find_map(|path| Some((path, read(path)?)));
    let (path, text) = found.unwrap_or_else(|| panic!("none of {candidates:?} can be read"));
    let mut file = syn::parse_file(&text).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    WithoutTests.visit_file_mut(&mut file);
    (path.clone(), file.items)
}
