//! A node's readiness, as named conditions that their owning components set.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The conditions of a node. Cheap to clone. With no condition named, it is not ready.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    conditions: Arc<Mutex<BTreeMap<&'static str, Option<String>>>>,
    cause: Arc<Mutex<Option<String>>>,
    outage: Arc<Mutex<Option<String>>>,
    borne: Arc<Mutex<BTreeSet<&'static str>>>,
    remarks: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl Readiness {
    /// Sets whether a condition holds, and the reason if it does not.
    pub fn set(&self, condition: &'static str, holds: bool, reason: &str) {
        let reason = (!holds).then(|| reason.to_owned());
        self.conditions.lock().insert(condition, reason);
    }

    /// Sets whether an unmet condition is tolerated for serving clients. If it failed on every
    /// node, a load balancer would otherwise have no backend.
    pub fn bear(&self, condition: &'static str, is_borne: bool) {
        let mut borne = self.borne.lock();
        if is_borne {
            borne.insert(condition);
        } else {
            borne.remove(condition);
        }
    }

    /// Whether clients may be sent here: every condition holds or is tolerated.
    pub fn serves(&self) -> bool {
        let conditions = self.conditions.lock();
        let borne = self.borne.lock();
        let may =
            |(name, reason): (&&str, &Option<String>)| reason.is_none() || borne.contains(*name);
        !conditions.is_empty() && conditions.iter().all(may)
    }

    /// Sets a warning that does not affect readiness; `None` clears it.
    pub fn remark(&self, subject: &'static str, text: Option<String>) {
        let mut remarks = self.remarks.lock();
        match text {
            Some(text) => remarks.insert(subject, text),
            None => remarks.remove(subject),
        };
    }

    /// The current warnings.
    pub fn remarks(&self) -> Vec<String> {
        let remarks = self.remarks.lock();
        remarks.iter().map(|(subject, text)| format!("{subject}: {text}")).collect()
    }

    /// Whether all conditions hold.
    pub fn is_ready(&self) -> bool {
        let conditions = self.conditions.lock();
        !conditions.is_empty() && conditions.values().all(Option::is_none)
    }

    /// Whether the node would be ready without this condition.
    pub fn is_ready_except(&self, condition: &str) -> bool {
        let conditions = self.conditions.lock();
        let mut others = conditions.iter().filter(|(name, _)| **name != condition).peekable();
        others.peek().is_some() && others.all(|(_, reason)| reason.is_none())
    }

    /// Sets the probable cause of unmet conditions. It is listed first among the reasons and does not affect readiness.
    pub fn set_cause(&self, cause: Option<String>) {
        *self.cause.lock() = cause;
    }

    /// Sets the reason why the cluster cannot serve objects. It fails `/health/ready` and nothing else, because the
    /// node must keep working to end the outage.
    pub fn set_outage(&self, reason: Option<String>) {
        *self.outage.lock() = reason;
    }

    /// The reason why the cluster cannot serve objects, if any.
    pub fn outage(&self) -> Option<String> {
        self.outage.lock().clone()
    }

    /// Why it is not ready.
    pub fn reasons(&self) -> Vec<String> {
        let conditions = self.conditions.lock();
        let told = |(name, reason): (&&str, &Option<String>)| {
            reason.as_ref().map(|why| format!("{name}: {why}"))
        };
        let unmet: Vec<String> = conditions.iter().filter_map(told).collect();
        let cause = self.cause.lock().clone().filter(|_| !unmet.is_empty());
        cause.into_iter().chain(unmet).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_means_that_every_condition_holds() {
        let readiness = Readiness::default();
        assert!(!readiness.is_ready(), "nobody has said anything yet");
        readiness.set("disks", true, "");
        readiness.set("metadata", false, "no leader");
        assert_eq!(
            (readiness.is_ready(), readiness.reasons()),
            (false, vec!["metadata: no leader".to_owned()])
        );
        readiness.set("metadata", true, "");
        assert!(readiness.is_ready() && readiness.serves());
        readiness.remark("disks", Some("/a is out".to_owned()));
        assert_eq!((readiness.is_ready(), readiness.remarks().len()), (true, 1));
        readiness.remark("disks", None);
        assert_eq!(readiness.remarks(), Vec::<String>::new());
    }

    #[test]
    fn clients_may_be_sent_where_a_condition_is_borne_and_it_is_told_all_the_same() {
        let readiness = Readiness::default();
        readiness.bear("metadata", true);
        assert!(!readiness.serves(), "nobody has said anything yet");
        readiness.set("metadata", false, "no leader");
        assert!(readiness.serves() && !readiness.is_ready() && !readiness.reasons().is_empty());
        readiness.set("member", false, "struck off");
        assert!(!readiness.serves());
        readiness.set("member", true, "");
        readiness.bear("metadata", false);
        assert!(!readiness.serves());
    }
}
