//! Loads the certificates and keys for TLS connections to Redis and ZooKeeper.
//!
//! No error passes on the message of a PEM parser, because that message can quote a part of a private key.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::{
    collect::tls_file,
    error::Error,
    typed::{is_pem_content, pem_mistake, without_byte_order_marks},
};

/// The content of a PEM file, with the option of the address that names the file.
pub(super) struct PemFile {
    option: &'static str,
    path: PathBuf,
    pub(super) text: String,
}

impl PemFile {
    pub(super) fn read(option: &'static str, path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        // The other errors quote `path`, and pasted PEM text may include a private key.
        if is_pem_content(&path.to_string_lossy()) {
            return Err(Error::config(format!(
                "the option {option} takes the path of a file, not its content"
            )));
        }

        let file = Self { option, path: path.to_owned(), text: String::new() };
        let content = tls_file(path).map_err(|error| file.unusable(error))?;
        let content = without_byte_order_marks(&content);
        match pem_mistake(&content) {
            Some(mistake) => Err(file.unusable(mistake)),
            None => Ok(Self { text: String::from_utf8_lossy(&content).into_owned(), ..file }),
        }
    }

    /// Returns the certificates in the file, of which there must be at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match CertificateDer::pem_slice_iter(self.text.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            _ => Err(self.unusable("it contains no certificate in PEM format, or a damaged one")),
        }
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        PrivateKeyDer::from_pem_slice(self.text.as_bytes()).map_err(|_| self.lacks_key())
    }

    pub(super) fn lacks_key(&self) -> Error {
        self.unusable("it contains no unencrypted private key in PEM format")
    }

    pub(super) fn unusable(&self, reason: impl Display) -> Error {
        Error::config(format!("cannot use the {} file \"{}\": {reason}", self.option, self.path.display()))
    }
}
