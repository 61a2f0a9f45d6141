//! Stops a writer once before it writes under a schema that it has not looked at. PURE.

/// The schema version that the owner of a connection knows.
#[derive(Clone, Copy, Default)]
pub(crate) enum SchemaGuard {
    /// The owner does not care.
    #[default]
    Off,
    /// With `None`, the owner knows no version yet, and each write is refused.
    Knows(Option<u32>),
    /// A write was refused, because the tip has this version.
    Refused(u32),
}

impl SchemaGuard {
    /// Returns true if a write may begin on a state with this version.
    pub(crate) fn knows(self, version: u32) -> bool {
        match self {
            Self::Off => true,
            Self::Knows(known) => known == Some(version),
            Self::Refused(_) => false,
        }
    }

    /// Like [`Self::knows`], but remembers a refusal.
    pub(crate) fn admits(&mut self, version: u32) -> bool {
        let is_known = self.knows(version);
        if !is_known {
            *self = Self::Refused(version);
        }
        is_known
    }

    /// The owner knows the schema that it has committed itself.
    pub(crate) const fn follow(&mut self, version: u32) {
        if !matches!(self, Self::Off) {
            *self = Self::Knows(Some(version));
        }
    }

    /// Returns the version of a refusal, once.
    pub(crate) const fn take_refused(&mut self) -> Option<u32> {
        let Self::Refused(version) = *self else {
            return None;
        };
        *self = Self::Knows(None);
        Some(version)
    }
}
