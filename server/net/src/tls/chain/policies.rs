//! Certificate policies (RFC 5280, section 6.1).
//!
//! TLS asks for no particular policy, so a path fails only if a certificate requires an explicit policy and none is
//! valid for the leaf. For that verdict the deepest level of the RFC's policy tree is enough.

use std::collections::{HashMap, HashSet};

use crate::tls::certificate::{Extensions, ParsedCertificate};
use crate::tls::rejection::Rejection;

/// 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

type Policies<'a> = HashSet<&'a [u8]>;

/// `path` starts with the leaf and ends with the anchor, whose policy extensions do not count.
pub(super) fn check(path: &[&ParsedCertificate<'_>]) -> Result<(), Rejection> {
    let [leaf, intermediates @ .., _anchor] = path else { return Ok(()) };
    let invalid =
        |why: &str| Err(Rejection::new(format!("x509: no valid chains built: invalid policies: {why}")));
    // The policies that the next certificate may assert. `None` once a certificate has asserted none at all.
    let mut expected = Some(Policies::from([ANY_POLICY]));
    // The numbers of certificates until each rule applies.
    let [mut until_explicit, mut until_no_mapping, mut until_no_any] = [path.len(); 3];
    for ca in intermediates.iter().rev() {
        let (extensions, is_self_issued) = (&ca.extensions, ca.issuer == ca.subject);
        expected = valid_policies(expected, extensions, until_no_any > 0 || is_self_issued);
        if let Some(policies) = &mut expected {
            let mappings = &extensions.policy_mappings;
            if until_no_mapping == 0 {
                mappings.iter().for_each(|(from, _)| _ = policies.remove(from));
            } else if mappings.iter().any(|(from, to)| *from == ANY_POLICY || *to == ANY_POLICY) {
                return invalid(&format!("CA {} maps anyPolicy", ca.label()));
            } else {
                apply_mappings(policies, mappings);
            }
        }
        for (until, limit) in [
            (&mut until_explicit, extensions.require_explicit_policy),
            (&mut until_no_mapping, extensions.inhibit_policy_mapping),
            (&mut until_no_any, extensions.inhibit_any_policy),
        ] {
            *until = until.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX));
        }
    }
    let is_required = until_explicit <= 1 || leaf.extensions.require_explicit_policy == Some(0);
    let valid = valid_policies(expected, &leaf.extensions, until_no_any > 0).unwrap_or_default();
    match is_required && valid.is_empty() {
        true => invalid("the chain requires an explicit policy, and none is valid for all its certificates"),
        false => Ok(()),
    }
}

/// Those of a certificate's policies that are valid under its issuer.
fn valid_policies<'a>(
    expected: Option<Policies<'a>>,
    extensions: &Extensions<'a>,
    may_assert_any: bool,
) -> Option<Policies<'a>> {
    let expected = expected.filter(|_| !extensions.policies.is_empty())?;
    let is_valid = |policy: &&[u8]| {
        *policy != ANY_POLICY && (expected.contains(policy) || expected.contains(ANY_POLICY))
    };
    let mut valid: Policies<'a> = extensions.policies.iter().copied().filter(is_valid).collect();
    if may_assert_any && extensions.policies.contains(&ANY_POLICY) {
        valid.extend(expected);
    }
    Some(valid)
}

fn apply_mappings<'a>(policies: &mut Policies<'a>, mappings: &[(&'a [u8], &'a [u8])]) {
    let mut targets: HashMap<&[u8], Vec<&'a [u8]>> = HashMap::new();
    for (from, to) in
        mappings.iter().filter(|(from, _)| policies.contains(from) || policies.contains(ANY_POLICY))
    {
        targets.entry(from).or_default().push(to);
    }
    policies.retain(|policy| !targets.contains_key(policy));
    policies.extend(targets.into_values().flatten());
}
