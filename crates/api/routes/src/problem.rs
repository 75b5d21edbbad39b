//! Problems that keep an Ingress, a Gateway or a route from being served as specified. Users see
//! them as warnings and as events.

/// The maximum number of characters that a message quotes from a user's text.
const MAX_QUOTED_CHARS: usize = 120;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    pub message: String,
}

/// The consequence of a problem, from the most to the least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// The object is too large for the nodes. Admission refuses it, and a stored one gets no
    /// requests.
    TooLarge,
    /// The Ingress refuses all requests.
    Closed,
    /// The object, or one of its listeners, gets no requests.
    NotServed,
    /// A backend or certificate cannot be used.
    InvalidReference,
    /// A certificate expires soon.
    Expiring,
    /// The object does not answer for a host that is reserved for other namespaces.
    HostReserved,
    /// An object in another namespace uses the same host.
    HostConflict,
    /// Another Gateway has an overlapping listener at the same addresses.
    SharedListener,
    /// The object is served without one of its settings.
    Ignored,
    /// A Service or Gateway does not exist. That is normal while a set of manifests is being
    /// applied.
    Missing,
    /// A Gateway waits for an address of the pool.
    NoAddress,
}

impl ProblemKind {
    /// Whether new objects normally have the problem for a moment.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Missing | Self::NoAddress)
    }

    /// The reason of the event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::TooLarge => "RouteTooLarge",
            Self::Closed => "RouteClosed",
            Self::NotServed => "NotServed",
            Self::InvalidReference => "InvalidReference",
            Self::Expiring => "CertificateExpiring",
            Self::HostReserved => "HostReserved",
            Self::HostConflict => "HostConflict",
            Self::SharedListener => "ListenerShared",
            Self::NoAddress => "AddressNotAssigned",
            Self::Ignored => "SettingIgnored",
            Self::Missing => "ReferenceNotFound",
        }
    }
}

impl Problem {
    pub(crate) fn new(kind: ProblemKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn closed(cause: impl std::fmt::Display) -> Self {
        let message = format!("this Ingress answers all requests with 503: {cause}");
        Self::new(ProblemKind::Closed, message)
    }

    pub(crate) fn ignored(message: impl Into<String>) -> Self {
        Self::new(ProblemKind::Ignored, message)
    }
}

/// Quotes a user's text for a message, as printable ASCII of bounded length.
pub(crate) fn quote(text: &str) -> String {
    let mut chars = text.chars();
    let shown: String =
        chars.by_ref().take(MAX_QUOTED_CHARS).flat_map(char::escape_default).collect();
    let ellipsis = if chars.next().is_some() { "..." } else { "" };
    format!("\"{shown}{ellipsis}\"")
}
