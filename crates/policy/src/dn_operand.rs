//! Compares the condition keys that hold distinguished names, whatever their spelling.

use crate::dn::{Dn, prepare_part};
use crate::pattern::Pattern;
use crate::scope::Scope;

pub(crate) const KEYS: [&str; 2] = ["ldap:groups", "ldap:user"];

/// The operands of a condition, normalised once for all values.
#[derive(Default)]
pub(crate) struct DnOperands {
    names: Vec<Dn>,
    patterns: Vec<Pattern>,
}

impl DnOperands {
    pub(crate) fn add(&mut self, pattern: &Pattern, has_wildcards: bool, scope: &Scope<'_>) {
        let Some(text) = pattern.expand(scope).filter(|text| charge(text, scope)) else { return };
        if has_wildcards && text.contains(['*', '?']) {
            self.patterns.extend(pattern.map_text(scope, prepare_part));
        } else {
            self.names.extend(Dn::parse(&text));
        }
    }

    pub(crate) fn matches(&self, value: &str, scope: &Scope<'_>) -> bool {
        if !self.patterns.is_empty() && charge(value, scope) {
            let value = prepare_part(value);
            if self.patterns.iter().any(|pattern| pattern.matches(&value, scope)) {
                return true;
            }
        }
        !self.names.is_empty()
            && scope.spend(self.names.len())
            && charge(value, scope)
            && Dn::parse(value).is_some_and(|name| self.names.contains(&name))
    }
}

fn charge(text: &str, scope: &Scope<'_>) -> bool {
    scope.spend(16 + text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_is_ignored_with_and_without_wildcards() {
        for (operand, has_wildcards, expected) in [
            (r"CN=\c3\a4rzte, O=a b", false, true),
            ("commonName=ärzte,o=a b", true, true),
            ("cn = är*, O=A  ?", true, true),
            ("cn=är*,o=a b", false, false),
            ("cn=ärzte *", true, false),
            ("cn=＊,o=*", true, false),
            ("cn=arzte,o=a b", false, false),
        ] {
            let (mut operands, scope) = (DnOperands::default(), Scope::new(&()));
            operands.add(&Pattern::parse(operand, true).unwrap(), has_wildcards, &scope);
            assert_eq!(operands.matches("cn=Ärzte,o=a b", &scope), expected, "{operand}");
        }
    }
}
