use orbweave_model::NodeId;

/// A set of nodes that decides by majority. Any two majorities have a node in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quorum<'a>(pub &'a [NodeId]);

impl Quorum<'_> {
    /// Returns the smallest number of nodes that form a majority.
    pub fn majority_size(self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns whether `predicate` is true for a majority of the nodes.
    pub fn has_majority(self, predicate: impl Fn(&NodeId) -> bool) -> bool {
        self.0.iter().filter(|node| predicate(node)).count() >= self.majority_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half() {
        let nodes: Vec<NodeId> = (0..5).map(|n| NodeId([n; 32])).collect();
        for (all, size) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let quorum = Quorum(&nodes[..all]);
            assert_eq!(quorum.majority_size(), size);
            assert!(quorum.has_majority(|node| usize::from(node.0[0]) < size));
            assert!(!quorum.has_majority(|node| usize::from(node.0[0]) < size - 1));
        }
    }
}
