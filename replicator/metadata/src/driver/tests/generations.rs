//! How forced recoveries number their histories, and which of them supersede each other (R32).

use crate::{Lineage, generation};
use types::NodeId;

#[test]
fn generation_tells_the_count_of_recoveries_and_the_recovering_node() {
    let first = generation::next(12_345, NodeId(7));
    let second = generation::next(first + 12_345, NodeId(2));
    assert_eq!(generation::of(12_345), 0);
    assert_eq!(generation::of(first), 1007);
    assert_eq!(generation::of(second), 2002);
    assert_eq!(generation::next(1, NodeId(1007)), first, "ids count modulo 1,000");
}

#[test]
fn index_proves_a_recovery_but_not_which_node_ran_it() {
    assert_eq!(generation::lowest_term_at(12_345), 0);
    let index = generation::next(1, NodeId(7)) + 12_345;
    assert_eq!(generation::lowest_term_at(index), generation::next(1, NodeId(1000)));
}

#[test]
fn histories_conflict_unless_one_knew_of_the_other() {
    let recovered = Lineage([1001].into());
    for (generations, conflicts) in [
        (vec![], false),
        (vec![1001], false),
        (vec![1001, 2002], false),
        (vec![1002], true),
        (vec![1002, 2002], true),
    ] {
        let other = Lineage(generations.into_iter().collect());
        assert_eq!(recovered.conflicts_with(&other), conflicts, "{other:?}");
        assert_eq!(other.conflicts_with(&recovered), conflicts, "{other:?}");
    }
}
