//! Decides whether a node stores an access document.

use super::{Access, Document, Policy, Role, Scope, ScopedGrant, Statement, Terms, accepting_key};
use orbweave_model::isolation::{DEFAULT, NAMESPACE_BYTES_MAX};
use orbweave_model::{Namespace, Wall};

/// Maximum number of policies of one namespace, and of policies for all namespaces.
pub const POLICIES_PER_SCOPE_MAX: usize = 16;
/// Maximum number of documents that one key other than a root key may submit. Withdrawals may go on to twice
/// that. Peers accept four times as many, so that concurrent submissions reach all nodes.
const DOCUMENTS_PER_SIGNER_MAX: usize = 512;

/// The reason why an access document is refused. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum AccessError {
    #[error(
        "the document is invalid: a policy has at most 16 KiB, and the name of a namespace has at most \
         {NAMESPACE_BYTES_MAX} characters, no `--`, and is not `default` or `shared`"
    )]
    Malformed,
    #[error(
        "this key may not {0}: only the mesh's root keys may. Run the command where the mesh was created, or \
         pass --root-key"
    )]
    NeedsRootKeys(&'static str),
    #[error("this key may not {0}: that needs the role admin in {1}")]
    NeedsAdmin(&'static str, Scope),
    #[error("this node does not know the grant: try again in a moment")]
    UnknownGrant,
    #[error("there is no namespace {0}: create it with `orbweave namespace set {0}`")]
    UnknownNamespace(Namespace),
    #[error("the invitation has been used, has expired or was withdrawn: ask for a new one")]
    InvitationEnded,
    #[error(
        "this key has signed {DOCUMENTS_PER_SIGNER_MAX} grants and policies, which is the limit: ask for a new invitation"
    )]
    TooManyDocuments,
    #[error(
        "there are already {POLICIES_PER_SCOPE_MAX} policies for {0}: merge some, or remove one with `orbweave policy rm`"
    )]
    TooManyPolicies(Scope),
    #[error("this key may not grant that directly: send the user an invitation")]
    NeedsInvitation,
    #[error("a later version already exists: check this machine's clock, and try again")]
    Outdated,
}

impl Access {
    /// Checks a document from a peer. Its signers must have had the right at its date. A later withdrawal or
    /// revocation does not count, so that all nodes store the same documents.
    pub fn check(&self, document: &Document) -> Result<(), AccessError> {
        self.check_signers(document, self.is_by_roots(document, true), 4 * DOCUMENTS_PER_SIGNER_MAX, |_| true)
    }

    /// Checks a document from a user. Its signers must have the right now.
    pub fn check_submission(&self, document: &Document, now: Wall) -> Result<(), AccessError> {
        let is_by_roots = self.is_by_roots(document, false);
        let factor = if matches!(document.statement, Statement::Withdrawal(_)) { 2 } else { 1 };
        self.check_signers(document, is_by_roots, factor * DOCUMENTS_PER_SIGNER_MAX, |grant| {
            grant.is_active(now)
        })?;
        if self.documents.contains_key(&document.id) {
            return Ok(());
        }
        let supersedes = |other: &Document| match (&other.statement, &document.statement) {
            _ if other.issued_at < document.issued_at => false,
            (Statement::Namespace(a, _), Statement::Namespace(b, _)) => a == b,
            (Statement::Policy(a), Statement::Policy(b)) => (&a.scope, &a.name) == (&b.scope, &b.name),
            _ => false,
        };
        match &document.statement {
            Statement::Policy(policy) if !is_by_roots && self.replaces_root_policy(self.state(), policy) => {
                Err(AccessError::NeedsRootKeys("change a policy that the mesh's owner set"))
            }
            Statement::Grant(terms)
                if !is_by_roots && terms.accept_by.is_none() && !self.is_renewal(terms) =>
            {
                Err(AccessError::NeedsInvitation)
            }
            _ if self.documents.values().any(|other| supersedes(other)) => Err(AccessError::Outdated),
            Statement::Grant(terms) => self.check_namespaces_exist(&terms.scope),
            Statement::Policy(policy) => self.check_policy(policy),
            Statement::Acceptance(id, _) => match self.state().invitations.get(id) {
                Some((invitation, false)) if Some(now) <= invitation.terms.accept_by => Ok(()),
                _ => Err(AccessError::InvitationEnded),
            },
            Statement::Namespace(..) | Statement::Withdrawal(_) => Ok(()),
        }
    }

    fn check_signers(
        &self,
        document: &Document,
        is_by_roots: bool,
        documents_max: usize,
        counts: impl Fn(&ScopedGrant) -> bool,
    ) -> Result<(), AccessError> {
        let require_admin = |action, scope: &Scope| match self.state().admins(document, scope).any(&counts) {
            true => Ok(()),
            false => Err(AccessError::NeedsAdmin(action, scope.clone())),
        };
        match &document.statement {
            statement if !statement.is_well_formed() => Err(AccessError::Malformed),
            Statement::Acceptance(id, _) => {
                let (invitation, _) = self.state().invitations.get(id).ok_or(AccessError::UnknownGrant)?;
                let key = accepting_key(&invitation.terms, document).filter(|_| counts(invitation));
                key.map(drop).ok_or(AccessError::InvitationEnded)
            }
            _ if is_by_roots => return Ok(()),
            Statement::Namespace(..) => Err(AccessError::NeedsRootKeys("change namespaces")),
            Statement::Policy(policy) => require_admin("set policies", &policy.scope),
            Statement::Grant(terms) if terms.role == Role::Admin => {
                Err(AccessError::NeedsRootKeys("appoint admins"))
            }
            Statement::Grant(terms) => require_admin("grant roles", &terms.scope),
            Statement::Withdrawal(id) => match self.terms(id).ok_or(AccessError::UnknownGrant)? {
                terms if terms.role == Role::Admin => Err(AccessError::NeedsRootKeys("remove admins")),
                terms => require_admin("withdraw grants", &terms.scope),
            },
        }?;
        let shares_signer = |other: &Document| other.signers.iter().any(|key| document.signers.contains(key));
        let others = self.documents.values().filter(|other| other.id != document.id && shares_signer(other));
        if others.count() < documents_max { Ok(()) } else { Err(AccessError::TooManyDocuments) }
    }

    /// A direct grant needs no consent, so an admin must not make one to the key of another team's user.
    fn is_renewal(&self, terms: &Terms) -> bool {
        self.grants_of(&terms.key)
            .iter()
            .any(|held| (&held.terms.name, &held.terms.scope) == (&terms.name, &terms.scope))
    }

    fn check_policy(&self, policy: &Policy) -> Result<(), AccessError> {
        let others =
            self.policies().filter(|p| p.policy.scope == policy.scope && p.policy.name != policy.name);
        if !policy.source.is_empty() && others.count() >= POLICIES_PER_SCOPE_MAX {
            return Err(AccessError::TooManyPolicies(policy.scope.clone()));
        }
        self.check_namespaces_exist(&policy.scope)
    }

    fn check_namespaces_exist(&self, scope: &Scope) -> Result<(), AccessError> {
        let is_unknown =
            |name: &&Namespace| name.as_str() != DEFAULT && !self.namespaces().contains(name.as_str());
        scope
            .0
            .iter()
            .flatten()
            .find(is_unknown)
            .cloned()
            .map(AccessError::UnknownNamespace)
            .map_or(Ok(()), Err)
    }
}
