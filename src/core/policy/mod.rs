//! Permissions: policies decide which actor may do what with which store.
//!
//! A [`Policy`] allows or denies actions on resources. It can be restricted to groups of actors and
//! to conditions. [`Policies::rights`] returns the [`Rights`] of one [`Actor`] on one resource, and
//! [`Rights::allow`] decides each call:
//! 1. Without policies, everything is allowed.
//! 2. A policy applies if the actor is in one of its groups, one of its actions and one of its
//!    resources match, and all its conditions hold. A policy without groups applies to every actor.
//! 3. If a policy that denies applies, the call is denied.
//! 4. Otherwise the call is allowed if a policy that allows applies.
//!
//! If the field of a condition is absent, every negated operator (`ne`, `nin`, `nexists`,
//! `ncontains`, `nmatches`) holds, and every other operator fails. Conditions do not convert types:
//! numbers compare with numbers, and strings with strings, by their bytes.
//!
//! This module only decides. `store::StoreHandle` enforces the decisions. The host program
//! identifies the actor.
//!
//! **Invariant:** a decision depends only on the policies, the actor and the arguments of the call,
//! never on the content of a store. A denied call therefore reveals nothing about the store.

mod actor;
mod condition;
mod field_value;
mod pattern;
mod permission;
mod rights;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use actor::Actor;
pub use condition::{Field, Operand, Operator, PolicyCondition};
pub use pattern::Pattern;
pub use permission::{Permission, Subject};
pub use rights::Rights;

/// Three-valued result of matching a call against a policy or a condition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decision {
    Yes,
    No,
    /// The result depends on the key of the call, which is not known yet.
    DependsOnKey,
}

/// The effect of a policy on the calls to which it applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The policy allows the call, unless another policy denies it.
    Allow,
    /// The policy denies the call, even if another policy allows it.
    Deny,
}

/// A policy, which allows or denies actions on resources.
#[derive(Clone, Debug)]
pub struct Policy {
    effect: Effect,
    /// Groups to which the policy applies. Empty means every actor.
    groups: BTreeSet<String>,
    actions: Vec<Pattern>,
    resources: Vec<Pattern>,
    conditions: Vec<PolicyCondition>,
}

impl Policy {
    /// Creates a policy that applies to every actor and has no conditions.
    #[must_use]
    pub fn new(effect: Effect, actions: Vec<Pattern>, resources: Vec<Pattern>) -> Self {
        let (groups, conditions) = (BTreeSet::new(), Vec::new());
        Self { effect, groups, actions, resources, conditions }
    }

    /// Restricts the policy to actors in at least one of these groups. An empty list means every
    /// actor.
    #[must_use]
    pub fn with_groups(mut self, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.groups = groups.into_iter().map(Into::into).collect();
        self
    }

    /// Adds a condition. The policy applies only if all its conditions hold.
    #[must_use]
    pub fn with_condition(mut self, condition: PolicyCondition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Returns whether the policy allows or denies.
    #[must_use]
    pub fn effect(&self) -> Effect {
        self.effect
    }

    /// Returns the groups to which the policy applies. An empty list means every actor.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(String::as_str)
    }

    /// Returns the patterns for actions.
    #[must_use]
    pub fn actions(&self) -> &[Pattern] {
        &self.actions
    }

    /// Returns the patterns that select the stores to which the policy applies, such as `app:*`.
    #[must_use]
    pub fn resources(&self) -> &[Pattern] {
        &self.resources
    }

    /// Returns the conditions.
    #[must_use]
    pub fn conditions(&self) -> &[PolicyCondition] {
        &self.conditions
    }

    /// Returns true if the policy can apply to calls of an actor on a resource. Whether it applies
    /// to a call also depends on the action and the key.
    fn can_apply_to(&self, actor: &Actor, resource: &str) -> bool {
        let is_in_group = self.groups.is_empty() || actor.is_in_any(&self.groups);
        let is_resource = self.resources.iter().any(|pattern| pattern.matches(resource));
        is_in_group
            && is_resource
            && self.conditions.iter().all(|condition| condition.can_hold_for(actor))
    }

    /// Decides whether the policy applies to a call that needs `permission` for a key, a prefix or the whole store.
    ///
    /// Call this only if [`Policy::can_apply_to`] is true for the actor and the resource.
    fn applies_to(&self, permission: Permission, subject: Subject<'_>) -> Decision {
        let is_action = self.actions.iter().any(|pattern| pattern.matches(permission.as_str()));
        if !is_action {
            return Decision::No;
        }

        // The policy applies only if all its conditions hold.
        let mut decision = Decision::Yes;
        for condition in &self.conditions {
            match condition.holds_for(subject) {
                Decision::Yes => {}
                Decision::No => return Decision::No,
                Decision::DependsOnKey => decision = Decision::DependsOnKey,
            }
        }
        decision
    }
}

/// All policies of an engine. Without any policy, everything is allowed.
#[derive(Clone, Debug, Default)]
pub struct Policies(Vec<Arc<Policy>>);

impl Policies {
    /// Returns the rights of an actor on a resource.
    #[must_use]
    pub fn rights(&self, actor: &Actor, resource: &str) -> Rights {
        if self.0.is_empty() {
            return Rights::unrestricted();
        }
        // Each call checks these policies, so leave out those that never apply to the actor.
        let relevant = self.0.iter().filter(|policy| policy.can_apply_to(actor, resource));
        Rights::new(actor.id(), resource, relevant.cloned().collect())
    }
}

impl FromIterator<Policy> for Policies {
    fn from_iter<I: IntoIterator<Item = Policy>>(policies: I) -> Self {
        Self(policies.into_iter().map(Arc::new).collect())
    }
}
