//! Chooses a cryptography provider for rustls.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Makes `ring` the default provider of the process, unless the application has installed one.
/// Returns the default provider.
///
/// Without a default, rustls panics if it was built with two providers. That is the case with the
/// feature `zookeeper-tls`, and whenever another dependency enables `aws-lc-rs`. Call this function
/// only when TLS is about to be used, because the application cannot install its own afterwards.
pub(crate) fn install_provider() -> Arc<CryptoProvider> {
    loop {
        if let Some(provider) = CryptoProvider::get_default() {
            return provider.clone();
        }
        // An error means that another thread has just installed a provider.
        #[allow(deprecated, reason = "it is the provider that sqlx uses, and quick to build")]
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
}
