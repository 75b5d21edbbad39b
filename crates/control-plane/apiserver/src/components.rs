//! The health of the control plane's components, for ComponentStatus. The process that assembles
//! the server registers them.

use futures::future::BoxFuture;

/// A component of the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Component {
    pub name: String,
    /// The component's health message, or the error of the check.
    pub health: Result<String, String>,
}

/// Checks the health of the control plane's components.
pub trait Components: Send + Sync + 'static {
    fn check_health(&self) -> BoxFuture<'static, Vec<Component>>;
}

/// Reports no components, for tests.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoComponents;

impl Components for NoComponents {
    fn check_health(&self) -> BoxFuture<'static, Vec<Component>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}
