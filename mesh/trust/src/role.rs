//! Roles, which define what an admission, publisher or operator key is permitted to do.

use minicbor::{Decode, Encode};
use orbweave_model::PublicKey;
use serde::{Serialize, Serializer};
use std::fmt;
use std::ops::BitOr;
use std::str::FromStr;

/// A set of roles. Unknown bits are preserved and grant nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
#[cbor(transparent)]
pub struct Roles(#[n(0)] u32);

/// The error returned when a string is not a valid role name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a role: use admit, publish or operate, or several separated by ','")]
pub struct RoleError(String);

impl Roles {
    /// The empty set of roles.
    pub const NONE: Self = Self(0);
    /// The role that permits issuing node certificates and join tickets.
    pub const ADMIT: Self = Self(1);
    /// The role that permits signing releases.
    pub const PUBLISH: Self = Self(1 << 1);
    /// The role that permits signing workload records.
    pub const OPERATE: Self = Self(1 << 2);
    /// The role that permits admitting nodes to the zone that its delegation names. [`Roles::ALL`] omits it.
    #[doc(hidden)]
    pub const ADMIT_TO_ZONE: Self = Self(1 << 16);
    /// All roles.
    pub const ALL: Self = Self(0b111);

    const ROLE_NAMES: [(Self, &'static str); 3] =
        [(Self::ADMIT, "admit"), (Self::PUBLISH, "publish"), (Self::OPERATE, "operate")];

    /// Returns whether this set contains all of `roles`.
    pub const fn contains(self, roles: Self) -> bool {
        self.0 & roles.0 == roles.0
    }

    /// Returns whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the bits used in the wire format.
    pub const fn bits(self) -> u32 {
        self.0
    }
}

impl BitOr for Roles {
    type Output = Self;

    fn bitor(self, more: Self) -> Self {
        Self(self.0 | more.0)
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (role, name) in Self::ROLE_NAMES.into_iter().chain([(Self::ADMIT_TO_ZONE, "admit to one zone")]) {
            if self.contains(role) {
                write!(f, "{separator}{name}")?;
                separator = ",";
            }
        }
        if separator.is_empty() { f.write_str("none") } else { Ok(()) }
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Roles({self})")
    }
}

impl FromStr for Roles {
    type Err = RoleError;

    fn from_str(text: &str) -> Result<Self, RoleError> {
        text.split(',').try_fold(Self::NONE, |roles, word| {
            let word = word.trim();
            Self::ROLE_NAMES
                .iter()
                .find(|(_, name)| *name == word)
                .map(|(role, _)| roles | *role)
                .ok_or_else(|| RoleError(word.chars().take(80).collect()))
        })
    }
}

impl Serialize for Roles {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

/// A key and the roles that the genesis document grants to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize)]
#[cbor(map)]
pub struct Grant {
    /// The key that receives the roles.
    #[n(0)]
    pub key: PublicKey,
    /// The granted roles.
    #[n(1)]
    pub roles: Roles,
}
