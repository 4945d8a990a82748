//! Missing copies and lost quorums are visible.
