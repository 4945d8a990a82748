use super::*;

fn tie_break_info(boot: u64, dialler: u8, since: Instant) -> ConnectionTieBreakInfo {
    ConnectionTieBreakInfo { peer_boot_id: boot, dialler: NodeId([dialler; 32]), established_at: since }
}

#[test]
fn the_lower_node_id_wins_simultaneous_dials_in_either_order() {
    let now = Instant::now();
    let (low, high) = (tie_break_info(7, 1, now), tie_break_info(7, 2, now));
    assert_eq!(break_connection_tie(&low, &high), TieBreakOutcome::KeepOld);
    assert_eq!(break_connection_tie(&high, &low), TieBreakOutcome::SwitchConnectionSilently);
}

#[test]
fn a_restarted_peer_replaces_its_old_link_even_within_the_simultaneous_window() {
    let now = Instant::now();
    assert_eq!(
        break_connection_tie(&tie_break_info(7, 1, now), &tie_break_info(8, 2, now)),
        TieBreakOutcome::ReestablishLink
    );
}

#[test]
fn a_peer_that_dials_again_replaces_its_old_link() {
    let now = Instant::now();
    assert_eq!(
        break_connection_tie(&tie_break_info(7, 1, now), &tie_break_info(7, 1, now)),
        TieBreakOutcome::ReestablishLink
    );
    let later = now + SIMULTANEOUS_WINDOW;
    assert_eq!(
        break_connection_tie(&tie_break_info(7, 1, now), &tie_break_info(7, 2, later)),
        TieBreakOutcome::ReestablishLink
    );
}
