use super::*;
use crate::exclusive::{Change, Exclusive};
use crate::interface::Output;
use crate::message::Datagram;
use crate::testing::TestMesh;

const DATA_ID: Wall = Wall(1);

impl view::HomeLookup for Exclusive {
    fn data_id(&self, _: &WorkloadName) -> Option<Wall> {
        Some(DATA_ID)
    }

    fn own_voter_set(&self, _: &WorkloadName) -> Option<(Change, &Exclusive)> {
        Some((self.change(), self))
    }

    fn started_at(&self) -> Wall {
        Wall(0)
    }
}

struct TestNode {
    ctx: Context,
    mirrors: Mirrors,
    replicas: BTreeMap<WorkloadName, Replica>,
}

impl TestNode {
    /// Returns the next message with its sender, its receiver and the way in which it is sent.
    fn next_message(&mut self) -> Option<(NodeId, NodeId, &'static str, PeerMessage)> {
        let from = self.ctx.me;
        if let Some(message) = self.ctx.next_loopback_message() {
            return Some((from, from, "loopback", message));
        }
        Some(match self.ctx.poll_output()? {
            Output::Message { to, bytes } => (from, to, "stream", PeerMessage::decode(&bytes).unwrap()),
            Output::Datagram { to, bytes } => {
                let Ok(Datagram::PeerMessage(payload)) = Datagram::decode(&bytes) else {
                    panic!("{bytes:?}")
                };
                (from, to, "datagram", PeerMessage::decode(payload).unwrap())
            }
            other => panic!("{other:?}"),
        })
    }
}

#[test]
fn after_a_lost_page_requests_confirmations_and_pages_use_streams() {
    let (mesh, name) = (TestMesh::new(), "prices".parse().unwrap());
    let mut nodes = [1, 2, 3].map(|number| TestNode {
        ctx: mesh.context(number),
        mirrors: Mirrors::default(),
        replicas: BTreeMap::new(),
    });
    let home = Exclusive { voters: vec![nodes[1].ctx.me, nodes[2].ctx.me], lease_ms: 1_000, next: None };
    let plan = MirrorPlan { data_id: DATA_ID, voters: home.voters.clone(), ..MirrorPlan::default() };
    nodes[0].mirrors.set_plan(nodes[0].ctx.now.mono, &name, Some(plan));
    // The fourth attempt is a new request, to the other voter.
    let attempts = [(); 4].map(|()| {
        let TestNode { ctx, mirrors, .. } = &mut nodes[0];
        ctx.now.mono = mirrors.next_due().unwrap();
        mirrors.advance(ctx);
        let mut ways = Vec::new();
        while let Some((from, to, way, message)) = nodes.iter_mut().find_map(TestNode::next_message) {
            let PeerMessage::Mirror(_, id, message) = message else { panic!("{message:?}") };
            ways.extend((from != to).then_some(way));
            match nodes[1..].iter_mut().find(|voter| voter.ctx.me == to) {
                Some(TestNode { ctx, mirrors, replicas }) => {
                    let view = &mut MirrorsView { voter_replicas: replicas, homes: &home };
                    mirrors.handle_message(ctx, view, (from, &name, id), message);
                }
                None => assert!(matches!(message, MirrorMessage::Page(_)), "{message:?}"),
            }
        }
        ways
    });
    assert_eq!(attempts, [["datagram"; 4], ["stream"; 4], ["stream"; 4], ["stream"; 4]]);
}
