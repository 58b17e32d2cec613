//! The rights of one actor on one resource.
//!
//! [`Rights`] contain only the policies that can apply to the actor and the resource. This makes
//! each check fast, because a `list` checks every key that it reads.

use std::fmt;
use std::sync::Arc;

use super::{Decision, Effect, Permission, Policy, Subject};
use crate::core::types::error::{Error, Result};

/// The rights of an actor on a resource, such as a store. Cloning is cheap.
#[derive(Clone)]
pub struct Rights(
    /// None if everything is allowed.
    Option<Arc<Restrictions>>,
);

/// The policies that restrict an actor on a resource.
struct Restrictions {
    /// Id of the user or service that makes the calls, for error messages.
    actor: String,
    resource: String,
    /// The policies that can apply to the actor and the resource.
    policies: Vec<Arc<Policy>>,
}

impl Rights {
    /// Returns rights that allow everything.
    #[must_use]
    pub const fn unrestricted() -> Self {
        Self(None)
    }

    pub(super) fn new(actor: &str, resource: &str, policies: Vec<Arc<Policy>>) -> Self {
        let (actor, resource) = (actor.to_owned(), resource.to_owned());
        Self(Some(Arc::new(Restrictions { actor, resource, policies })))
    }

    /// Returns true if policies restrict these rights, and false if everything is allowed.
    #[must_use]
    pub const fn are_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// Returns true if the policies grant `permission` for `subject`: a key, a prefix or the whole store.
    ///
    /// For [`Subject::SomeKey`], conditions that depend on the key count in favor of the call.
    #[must_use]
    pub fn allow(&self, permission: Permission, subject: Subject<'_>) -> bool {
        let Some(restrictions) = &self.0 else {
            return true;
        };

        // A policy must allow the action, and none may deny it.
        let mut is_allowed = false;
        for policy in &restrictions.policies {
            let applies = policy.applies_to(permission, subject);
            // If the key is not known yet, a policy that depends on the key can allow, but not deny.
            match (policy.effect, applies) {
                (Effect::Deny, Decision::Yes) => return false,
                (Effect::Allow, Decision::Yes | Decision::DependsOnKey) => is_allowed = true,
                (Effect::Deny, Decision::DependsOnKey) | (_, Decision::No) => {}
            }
        }
        is_allowed
    }

    /// Returns true if the actor may read a key. Only readable keys appear in `list` and `watch`.
    #[must_use]
    pub fn may_read(&self, key: &str) -> bool {
        self.allow(Permission::KeyGet, Subject::Key(key))
    }

    /// Returns an error if the policies do not allow an action.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` with the action, the resource, and the key or prefix in its details.
    pub fn check(&self, permission: Permission, subject: Subject<'_>) -> Result<()> {
        match &self.0 {
            Some(restrictions) if !self.allow(permission, subject) => {
                Err(restrictions.denied_error(permission, subject))
            }
            _ => Ok(()),
        }
    }
}

impl Restrictions {
    /// Returns the error for a denied action.
    ///
    /// The error does not reveal which policy denied the action, or whether the resource or the key
    /// exists.
    fn denied_error(&self, permission: Permission, subject: Subject<'_>) -> Error {
        let actor = match self.actor.as_str() {
            "" => "an anonymous actor".to_owned(),
            actor => format!("the actor {actor:?}"),
        };

        // The message and the details name the key or prefix, if the call has one.
        let (target, detail) = match subject {
            Subject::Whole | Subject::SomeKey => (String::new(), None),
            Subject::Key(key) => (format!(" of the key {key:?}"), Some(("key", key.as_bytes()))),
            Subject::Prefix(prefix) => {
                let text = String::from_utf8_lossy(prefix);
                (format!(" of the prefix {text:?}"), Some(("prefix", prefix)))
            }
        };

        let resource = &self.resource;
        let error = Error::permission_denied(format!(
            "{actor} has no right to {permission}{target} in {resource}: a policy must allow it, \
             and none deny it"
        ))
        .with_detail("action", permission.as_str())
        .with_detail("resource", resource.as_str());
        match detail {
            Some((name, bytes)) => error.with_detail(name, bytes),
            None => error,
        }
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            None => f.write_str("Rights{unrestricted}"),
            Some(restrictions) => {
                let Restrictions { actor, resource, policies } = restrictions.as_ref();
                write!(f, "Rights{{{actor:?} in {resource}: {policies:?}}}")
            }
        }
    }
}
