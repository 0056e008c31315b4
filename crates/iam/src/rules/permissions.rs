//! The inline and attached policies of users, groups and roles.

use super::limits::{
    ATTACHED_POLICIES, INLINE_POLICY_BYTES, check_count, check_name, parse_policy,
};
use super::resource::Holder;
use super::transaction::Transaction;
use crate::error::{Result, ensure, missing};
use ashlar_policy::Kind;
use ashlar_types::identity::ManagedPolicy;

impl<'a> Transaction<'a> {
    /// Creates or replaces an inline policy.
    pub fn put_inline<T: Holder>(
        &mut self,
        holder: &str,
        name: &str,
        document: &str,
    ) -> Result<()> {
        let mut holder: T = self.open(&format!("Put{}Policy", T::NOUN), holder)?;
        check_name("policy", name, 1..=128)?;
        let inline = &mut holder.permissions_mut().inline;
        inline.retain(|old, _| !old.eq_ignore_ascii_case(name));
        inline.insert(name.to_owned(), parse_policy(document, Kind::Identity)?.1);
        let bytes = inline.iter().map(|(name, document)| name.len() + document.len()).sum();
        check_count("bytes of inline policies", bytes, INLINE_POLICY_BYTES)?;
        self.save(holder);
        Ok(())
    }

    /// The text of an inline policy.
    pub fn inline<T: Holder>(&self, holder: &str, name: &str) -> Result<String> {
        take_inline(&mut self.open::<T>(&format!("Get{}Policy", T::NOUN), holder)?, name)
    }

    /// The names of the inline policies.
    pub fn inline_names<T: Holder>(&self, holder: &str) -> Result<Vec<String>> {
        let holder: T = self.open(&format!("List{}Policies", T::NOUN), holder)?;
        Ok(holder.permissions().inline.keys().cloned().collect())
    }

    /// Deletes an inline policy.
    pub fn delete_inline<T: Holder>(&mut self, holder: &str, name: &str) -> Result<()> {
        let mut holder: T = self.open(&format!("Delete{}Policy", T::NOUN), holder)?;
        take_inline(&mut holder, name)?;
        self.save(holder);
        Ok(())
    }

    /// Attaches a managed policy, unless it is attached already.
    pub fn attach<T: Holder>(&mut self, holder: &str, arn: &str) -> Result<()> {
        self.set_attached::<T>(holder, arn, true).map(drop)
    }

    /// Detaches a managed policy.
    pub fn detach<T: Holder>(&mut self, name: &str, arn: &str) -> Result<()> {
        ensure!(
            self.set_attached::<T>(name, arn, false)?,
            NoSuchEntity,
            "the policy {arn:?} is not attached to the {} {name:?}",
            T::LABEL
        );
        Ok(())
    }

    /// Attaches or detaches a managed policy, and returns whether that changed anything.
    pub fn set_attached<T: Holder>(
        &mut self,
        holder: &str,
        arn: &str,
        attach: bool,
    ) -> Result<bool> {
        let verb = if attach { "Attach" } else { "Detach" };
        let (mut holder, arn) = self.attachment::<T>(verb, holder, arn)?;
        let attached = &mut holder.permissions_mut().attached;
        let is_changed = if attach { attached.insert(arn) } else { attached.remove(&arn) };
        if attach {
            check_count("attached policies", attached.len(), ATTACHED_POLICIES)?;
        }
        self.save(holder);
        Ok(is_changed)
    }

    /// The attached policies.
    pub fn attached<T: Holder>(&self, holder: &str) -> Result<Vec<&'a ManagedPolicy>> {
        let holder: T = self.open(&format!("ListAttached{}Policies", T::NOUN), holder)?;
        Ok(holder
            .permissions()
            .attached
            .iter()
            .filter_map(|arn| self.directory.managed_policy(arn))
            .collect())
    }

    /// Conditions see the policy's stored ARN, so that another spelling cannot evade them.
    fn attachment<T: Holder>(&self, verb: &str, holder: &str, arn: &str) -> Result<(T, String)> {
        let stored = self.find(arn).map(ManagedPolicy::arn);
        let keys =
            [("iam:policyarn".to_owned(), vec![stored.as_deref().unwrap_or(arn).to_owned()])];
        let holder = self.open_with(&format!("{verb}{}Policy", T::NOUN), holder, keys.into())?;
        Ok((holder, stored.ok_or_else(|| missing("policy", arn))?))
    }
}

fn take_inline(holder: &mut impl Holder, name: &str) -> Result<String> {
    let inline = &mut holder.permissions_mut().inline;
    let stored = inline.keys().find(|stored| stored.eq_ignore_ascii_case(name)).cloned();
    stored.and_then(|name| inline.remove(&name)).ok_or_else(|| missing("inline policy", name))
}
