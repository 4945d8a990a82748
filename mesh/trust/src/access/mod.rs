//! Namespaces, the grants of people and pipelines, and policies.
//!
//! The root keys isolate namespaces and grant any role. An admin grants the lower roles within its own
//! namespaces. The state is a function of the set of documents and revocations, whatever their order.

mod admission;
mod document;

pub use admission::{AccessError, POLICIES_PER_SCOPE_MAX};
pub use document::{Document, POLICY_BYTES_MAX, Policy, Role, Scope, Statement, Terms};

use orbweave_model::isolation::Namespaces;
use orbweave_model::{Hash, PublicKey, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// A grant whose issuer had the right to make it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopedGrant {
    /// The ID of its document.
    pub id: Hash,
    /// Its terms. `accept_by` is set for an invitation's own key, which has no role.
    pub terms: Terms,
    /// The admin who issued it, or `None` for the root keys.
    pub issuer: Option<PublicKey>,
    /// The end of new changes and sessions, or `None` if this grant or its issuer's was withdrawn.
    pub active_until: Option<Wall>,
    /// Whether its key, or a key that it depends on, is revoked.
    pub is_revoked: bool,
}

impl ScopedGrant {
    /// Returns whether the grant is neither expired, withdrawn nor revoked.
    pub fn is_active(&self, now: Wall) -> bool {
        !self.is_revoked && self.active_until.is_some_and(|end| now <= end)
    }

    /// Returns whether the terms include a role in a namespace.
    pub fn includes(&self, role: Role, namespace: &str) -> bool {
        self.terms.role >= role && self.terms.scope.contains(namespace)
    }

    fn administers(&self, scope: &Scope) -> bool {
        self.terms.role == Role::Admin && self.terms.scope.covers(scope)
    }
}

/// A policy, with the document that set it.
#[derive(Debug, Clone)]
pub struct PublishedPolicy {
    /// The policy.
    pub policy: Policy,
    /// The document.
    pub document: Arc<Document>,
}

/// The access documents that a node has received.
#[derive(Debug, Clone)]
pub struct Access {
    roots: Vec<PublicKey>,
    threshold: usize,
    revoked: BTreeSet<PublicKey>,
    documents: BTreeMap<Hash, Arc<Document>>,
    /// Computed on first use, so that loading all documents takes linear time.
    state: OnceLock<Arc<State>>,
}

#[derive(Debug, Default)]
struct State {
    namespaces: Namespaces,
    grants_by_key: BTreeMap<PublicKey, Vec<ScopedGrant>>,
    /// All invitations by ID, each with whether it was accepted.
    invitations: BTreeMap<Hash, (ScopedGrant, bool)>,
    policies: BTreeMap<(Scope, WorkloadName), Arc<PublishedPolicy>>,
}

impl State {
    /// Returns the grants, past ones included, by which a document's signers administer a scope.
    fn admins<'s>(
        &'s self,
        document: &'s Document,
        scope: &'s Scope,
    ) -> impl Iterator<Item = &'s ScopedGrant> {
        let grants = document.signers.iter().filter_map(|key| self.grants_by_key.get(key)).flatten();
        grants.filter(move |grant| grant.administers(scope) && document.issued_at <= grant.terms.not_after)
    }
}

impl Access {
    pub(crate) fn new(roots: Vec<PublicKey>, threshold: u8) -> Self {
        let (revoked, documents, state) = Default::default();
        Self { roots, threshold: threshold.into(), revoked, documents, state }
    }

    pub(crate) fn insert(&mut self, document: Document) {
        if self.documents.insert(document.id, Arc::new(document)).is_none() {
            self.state.take();
        }
    }

    pub(crate) fn set_revoked(&mut self, revoked: &BTreeSet<PublicKey>) {
        if revoked.len() != self.revoked.len() {
            self.revoked.clone_from(revoked);
            self.state.take();
        }
    }

    /// Returns all documents by ID. None is ever removed.
    pub fn documents(&self) -> &BTreeMap<Hash, Arc<Document>> {
        &self.documents
    }

    /// Returns the isolated namespaces.
    pub fn namespaces(&self) -> &Namespaces {
        &self.state().namespaces
    }

    /// Returns the grants of all users' keys, including those that have ended.
    pub fn grants(&self) -> impl Iterator<Item = &ScopedGrant> {
        self.state().grants_by_key.values().flatten()
    }

    /// Returns the grants of one key, including those that have ended.
    pub fn grants_of(&self, key: &PublicKey) -> &[ScopedGrant] {
        self.state().grants_by_key.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the invitations, each with whether it was accepted.
    pub fn invitations(&self) -> impl Iterator<Item = &(ScopedGrant, bool)> {
        self.state().invitations.values()
    }

    /// Returns the policies in effect, those for all namespaces first.
    pub fn policies(&self) -> impl Iterator<Item = &Arc<PublishedPolicy>> {
        self.state().policies.values().filter(|published| !published.policy.source.is_empty())
    }

    /// Returns the grants, ended or not, that make an unrevoked key a deployer in the namespace of a name.
    pub fn deployer_grants<'a>(
        &'a self,
        key: &PublicKey,
        name: &'a str,
    ) -> impl Iterator<Item = &'a ScopedGrant> {
        let owner = self.namespaces().owner(name);
        self.grants_of(key)
            .iter()
            .filter(move |grant| !grant.is_revoked && grant.includes(Role::Deployer, owner))
    }

    /// Returns the terms of the grant with this ID.
    pub fn terms(&self, id: &Hash) -> Option<&Terms> {
        match &self.documents.get(id)?.statement {
            Statement::Grant(terms) => Some(terms),
            _ => None,
        }
    }

    /// Returns the namespaces that a statement is about.
    pub fn scope_of(&self, statement: &Statement) -> Option<Scope> {
        Some(match statement {
            Statement::Namespace(name, _) => Scope(Some([name.clone()].into())),
            Statement::Grant(Terms { scope, .. }) | Statement::Policy(Policy { scope, .. }) => scope.clone(),
            Statement::Acceptance(id, _) | Statement::Withdrawal(id) => self.terms(id)?.scope.clone(),
        })
    }

    fn state(&self) -> &State {
        self.state.get_or_init(|| Arc::new(self.compute_state()))
    }

    fn is_by_roots(&self, document: &Document, counts_revoked: bool) -> bool {
        let counts =
            |key: &&PublicKey| self.roots.contains(key) && (counts_revoked || !self.revoked.contains(key));
        document.signers.iter().filter(counts).count() >= self.threshold
    }

    /// Returns whether a policy would replace one with which the root keys restrict a namespace.
    fn replaces_root_policy(&self, state: &State, policy: &Policy) -> bool {
        let current = state.policies.get(&(policy.scope.clone(), policy.name.clone()));
        current.is_some_and(|set| !set.policy.source.is_empty() && self.is_by_roots(&set.document, true))
    }

    fn compute_state(&self) -> State {
        let mut documents: Vec<_> =
            self.documents.values().filter(|d| d.statement.is_well_formed()).collect();
        documents.sort_by_key(|document| document.issued_at);
        let mut state = State::default();
        // Only the root keys appoint and remove admins, so the first pass depends on no other grant.
        self.add_grants(&mut state, &documents, true);
        self.add_grants(&mut state, &documents, false);
        // Namespaces and policies outlast a revocation of their signer: losing them would lift restrictions.
        for document in documents {
            let is_by_roots = self.is_by_roots(document, true);
            match &document.statement {
                Statement::Namespace(name, settings) if is_by_roots => {
                    state.namespaces.0.insert(name.to_string(), settings.clone());
                }
                Statement::Policy(policy)
                    if is_by_roots
                        || (state.admins(document, &policy.scope).count() > 0
                            && !self.replaces_root_policy(&state, policy)) =>
                {
                    let published =
                        PublishedPolicy { policy: policy.clone(), document: Arc::clone(document) };
                    state.policies.insert((policy.scope.clone(), policy.name.clone()), Arc::new(published));
                }
                _ => {}
            }
        }
        state
    }

    /// Adds either the grants of admins or all others.
    fn add_grants(&self, state: &mut State, documents: &[&Arc<Document>], of_admins: bool) {
        let mut related: BTreeMap<Hash, Vec<&Document>> = BTreeMap::new();
        for document in documents {
            if let Statement::Acceptance(id, _) | Statement::Withdrawal(id) = &document.statement {
                related.entry(*id).or_default().push(document);
            }
        }
        for document in documents {
            let terms = self.terms(&document.id).filter(|terms| (terms.role == Role::Admin) == of_admins);
            let Some(mut grant) = terms.and_then(|terms| self.issued_grant(state, document, terms)) else {
                continue;
            };
            let related = related.remove(&document.id).unwrap_or_default();
            let withdraws = |other: &&Document| {
                let by_admin = || !of_admins && state.admins(other, &grant.terms.scope).count() > 0;
                matches!(other.statement, Statement::Withdrawal(_))
                    && (self.is_by_roots(other, true) || by_admin())
            };
            if related.iter().any(withdraws) {
                grant.active_until = None;
            }
            let mut holders = BTreeSet::from([grant.terms.key]);
            if grant.terms.accept_by.is_some() {
                holders = related.iter().filter_map(|other| accepting_key(&grant.terms, other)).collect();
                state.invitations.insert(grant.id, (grant.clone(), !holders.is_empty()));
            }
            for key in holders {
                let terms = Terms { key, accept_by: None, ..grant.terms.clone() };
                let is_revoked = grant.is_revoked || self.revoked.contains(&key);
                state.grants_by_key.entry(key).or_default().push(ScopedGrant { terms, is_revoked, ..grant });
            }
        }
    }

    /// Returns the grant that a document makes. An admin's grants end with the admin's own.
    fn issued_grant(&self, state: &State, document: &Document, terms: &Terms) -> Option<ScopedGrant> {
        let mut grant = ScopedGrant {
            id: document.id,
            terms: terms.clone(),
            issuer: None,
            active_until: Some(terms.not_after),
            is_revoked: self.revoked.contains(&terms.key),
        };
        if self.is_by_roots(document, true) {
            grant.is_revoked |= !self.is_by_roots(document, false);
            return Some(grant);
        }
        let admins = || state.admins(document, &terms.scope).filter(|_| terms.role < Role::Admin);
        let best = admins().max_by_key(|admin| (!admin.is_revoked, admin.active_until))?;
        grant.terms.not_after = terms.not_after.min(admins().map(|admin| admin.terms.not_after).max()?);
        grant.active_until = grant.active_until.min(best.active_until);
        grant.is_revoked |= best.is_revoked;
        grant.issuer = Some(best.terms.key);
        Some(grant)
    }
}

/// Returns the key for which a document validly accepts an invitation.
fn accepting_key(invitation: &Terms, document: &Document) -> Option<PublicKey> {
    let Statement::Acceptance(_, key) = document.statement else { return None };
    let is_signed = [invitation.key, key].iter().all(|key| document.signers.contains(key));
    (is_signed && document.issued_at <= invitation.accept_by?).then_some(key)
}
