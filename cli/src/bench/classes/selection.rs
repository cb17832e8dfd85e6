//! Chooses the node of a run, and the classes that will be tried on it.

use super::failure::Failure;
use super::survey::Survey;
use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use std::collections::BTreeMap;

#[derive(Clone, Debug, clap::Args)]
pub struct SelectionOptions {
    /// StorageClasses of any drivers to compare, comma-separated. The first is the reference.
    #[arg(long, value_name = "CLASS,...", value_delimiter = ',')]
    pub classes: Vec<String>,
    /// Node for the pods [default: one that all classes can serve].
    #[arg(long)]
    node: Option<String>,
    /// Also measure classes that retain their volumes, or that bind existing ones.
    ///
    /// The run removes its own files, and then the volume's reclaim policy applies: Retain leaves
    /// the volume behind. Delete deletes it, even if it existed before the run.
    #[arg(long)]
    allow_lasting_volumes: bool,
}

/// A class that is to be measured.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    /// Its position in `--classes`, which may name a class twice.
    pub position: usize,
    pub class: &'a StorageClass,
}

pub struct Selection<'a> {
    pub node: &'a Node,
    /// Never empty.
    pub candidates: Vec<Candidate<'a>>,
    /// By position in `--classes`.
    pub skipped: BTreeMap<usize, Failure>,
}

impl<'a> Selection<'a> {
    /// Prints why a class is skipped.
    pub fn new(survey: &'a Survey, options: &SelectionOptions, claim_bytes: u64) -> Result<Self> {
        let existing = Vec::from_iter(options.classes.iter().flat_map(|name| survey.class(name)));
        let node = survey.choose_node(options.node.as_deref(), &existing, claim_bytes)?;
        let mut selection = Self { node, candidates: Vec::new(), skipped: BTreeMap::new() };
        for (position, name) in options.classes.iter().enumerate() {
            let checked = survey.class(name).and_then(|class| {
                if !options.allow_lasting_volumes {
                    survey.check_disposable(class, claim_bytes)?;
                }
                survey.check_served(node, class)?;
                Ok(class)
            });
            match checked {
                Ok(class) => selection.candidates.push(Candidate { position, class }),
                Err(failure) => {
                    eprintln!("{}", failure.line(name));
                    selection.skipped.insert(position, failure);
                }
            }
        }
        ensure!(!selection.candidates.is_empty(), "none of the classes can be measured");
        Ok(selection)
    }
}
