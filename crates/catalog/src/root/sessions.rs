//! Gateway sessions.

use super::rows::{Session, SessionFloorRow, field, row_key};
use super::{Judged, Root};
use crate::txn::Txn;
use ashlar_types::{NodeId, RootOutcome, RootRefusal, SessionId};

impl Root {
    pub(super) fn open_session(
        &mut self,
        txn: &mut Txn<'_>,
        id: SessionId,
        node: NodeId,
        incarnation: u64,
    ) -> Judged {
        let known = self.map.nodes.get(&node).ok_or(RootRefusal::NoSuchNode(node))?.incarnation;
        if incarnation != known {
            return Err(RootRefusal::StaleIncarnation { node, found: incarnation, known });
        }
        let session = Session { node, incarnation };
        self.sessions.insert(id, session);
        txn.put(row_key(field::SESSION, &id.0.to_be_bytes()), &session);
        self.session_floor = SessionId(id.0.saturating_add(1));
        txn.put(row_key(field::SESSION_FLOOR, &[]), &SessionFloorRow(self.session_floor));
        Ok(RootOutcome::Session(id))
    }

    pub(super) fn end_session(&mut self, txn: &mut Txn<'_>, session: SessionId) {
        if self.sessions.remove(&session).is_some() {
            txn.remove(row_key(field::SESSION, &session.0.to_be_bytes()));
        }
    }

    /// Ends the sessions of a rebooted node's earlier incarnations, which nothing else would end.
    pub(super) fn end_earlier_sessions(
        &mut self,
        txn: &mut Txn<'_>,
        node: NodeId,
        incarnation: u64,
    ) {
        let earlier = |session: &Session| session.node == node && session.incarnation < incarnation;
        let ended: Vec<SessionId> = self
            .sessions
            .iter()
            .filter_map(|(&id, session)| earlier(session).then_some(id))
            .collect();
        ended.into_iter().for_each(|session| self.end_session(txn, session));
    }
}
