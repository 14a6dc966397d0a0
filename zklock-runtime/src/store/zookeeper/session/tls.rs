//! Loads the TLS files of an address, and explains a failed handshake.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use rustls::{
    AlertDescription as Alert, CertificateError, ClientConfig, ClientConnection, RootCertStore,
    client::WebPkiServerVerifier,
    pki_types::{CertificateRevocationListDer, ServerName, pem::PemObject},
};
use zookeeper_client as zk;

use super::socket::{self, MAX_ANSWER};
use crate::{
    error::{Cause, Error},
    store::{
        crypto,
        pem_file::PemFile,
        zookeeper::address::{Address, security::TlsFiles},
    },
};

/// The contents of the TLS files.
pub(super) struct Tls {
    /// The settings for the client library.
    pub(super) options: zk::TlsOptions,
    /// The same settings for probes, because the client library does not expose its own.
    config: Arc<ClientConfig>,
    files: TlsFiles,
}

impl Tls {
    /// Reads and checks the files, or returns `None` if `address` does not ask for TLS. The files
    /// are read for every new connection, so that a renewed certificate needs no restart.
    pub(super) async fn load(address: &Address) -> Result<Option<Self>, Error> {
        let Some(files) = address.security.tls.clone() else { return Ok(None) };
        for server in address.servers().split(',') {
            // The client library would panic on such a name.
            server_name(server).map_err(|_| {
                Error::config(format!(
                    "{server} cannot be used with TLS, because its host is not a valid DNS name"
                ))
            })?;
        }
        // A slow file system must not block this thread, which sends the heartbeats of other
        // sessions. The task is cancelled only when the runtime shuts down.
        tokio::task::spawn_blocking(|| Self::read(files)).await.map_err(|_| Error::closed())?.map(Some)
    }

    fn read(files: TlsFiles) -> Result<Self, Error> {
        let provider = crypto::install_provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::config(format!("cannot use the default provider of rustls: {error}")))?;

        let ca = PemFile::read("tls_ca", &files.ca)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(ca.certificates()?);
        let revoked = CertificateRevocationListDer::pem_slice_iter(ca.text.as_bytes()).flatten();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider).with_crls(revoked).build();
        let builder = builder.with_webpki_verifier(verifier.map_err(|error| ca.unusable(error))?);

        let options = zk::TlsOptions::new().with_pem_ca(&ca.text).map_err(|error| ca.unusable(error))?;

        let Some((certificate, key)) = &files.client else {
            return Ok(Self { options, config: builder.with_no_client_auth().into(), files });
        };

        let certificate = PemFile::read("tls_cert", certificate)?;
        let key = PemFile::read("tls_key", key)?;
        let chain = certificate.certificates()?;

        let config = builder.with_client_auth_cert(chain, key.private_key()?).map_err(|error| {
            certificate
                .unusable(format_args!("it is invalid, or does not match the key in tls_key ({error})"))
        })?;
        let options = options.with_pem_identity(&certificate.text, &key.text).map_err(|_| key.lacks_key())?;

        Ok(Self { options, config: config.into(), files })
    }

    /// Sends `request` over TLS, and reads until the server closes the connection.
    pub(super) async fn exchange(&self, server: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut tls =
            ClientConnection::new(self.config.clone(), server_name(server)?).map_err(io::Error::other)?;
        // rustls buffers the request until the handshake is complete.
        tls.writer().write_all(request)?;

        let socket = socket::open(server).await?;
        let mut answer = Vec::new();
        while answer.len() < MAX_ANSWER {
            // Keep reading after a failed write, because the server may have sent an alert that
            // says why it closed the connection.
            while tls.wants_write()
                && socket.write_with(|mut stream| tls.write_tls(&mut stream)).await.is_ok()
            {}

            if socket.read_with(|mut stream| tls.read_tls(&mut stream)).await? == 0 {
                break;
            }
            tls.process_new_packets().map_err(io::Error::other)?;

            // This read appends the bytes so far, and succeeds only once the server has closed.
            if tls.reader().read_to_end(&mut answer).is_ok() {
                break;
            }
        }

        if tls.is_handshaking() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(answer) }
    }

    /// Returns an error if `server` shows that it will never accept these settings.
    pub(super) async fn mistake(&self, server: &str) -> Option<Error> {
        // With TLS 1.3, a server rejects a client certificate only after the client has finished
        // the handshake, so the probe must wait for an answer.
        //
        // A plain port closes the connection during the handshake, but so does a server that is
        // overloaded, so the server must also answer in plain text. A port that accepts both TLS
        // and plain text may have dropped one handshake, so the mistake must show twice.
        for _ in 0..2 {
            let error = self.exchange(server, b"srvr").await.err()?;
            if let Some(error) = error.get_ref().and_then(|error| error.downcast_ref()) {
                return self.explain(server, error);
            }

            if !socket::exchange(server, b"srvr", 1).await.ok()?.first()?.is_ascii_alphabetic() {
                return None;
            }
        }

        Some(Error::config(format!(
            "ZooKeeper at {server} does not use TLS on that port; use the server's secureClientPort"
        )))
    }

    fn explain(&self, server: &str, error: &rustls::Error) -> Option<Error> {
        use rustls::Error::{AlertReceived, InvalidCertificate, PeerIncompatible};

        let advice = match error {
            InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) if presented.is_empty() => {
                "its certificate has no subject alternative names, and the common name does not count; issue a \
                 certificate that lists the host name in subjectAltName"
                    .to_owned()
            }
            InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => {
                "its certificate is for another host name; use one of the certificate's names in the address"
                    .to_owned()
            }
            InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                format!(
                    "its certificate is not signed by an authority in the tls_ca file {:?}",
                    self.files.ca
                )
            }
            InvalidCertificate(_) => {
                Cause::authority_as_server(error).unwrap_or("its certificate is not valid").to_owned()
            }
            AlertReceived(
                Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRequired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate,
            ) => {
                let reason = match &self.files.client {
                    Some((certificate, _)) => format!(
                        "ZooKeeper at {server} rejected the client certificate {certificate:?} ({error}); check \
                         that it has not expired, and that the server trusts its issuer"
                    ),
                    None => format!(
                        "ZooKeeper at {server} requires a client certificate ({error}); add tls_cert and tls_key \
                         to the address"
                    ),
                };
                return Some(Error::refused(None, reason));
            }
            AlertReceived(Alert::HandshakeFailure | Alert::ProtocolVersion) | PeerIncompatible(_) => {
                "it requires a client certificate, or allows only outdated protocols or cipher suites"
                    .to_owned()
            }
            _ => return None,
        };

        Some(Error::config(format!("cannot use TLS with ZooKeeper at {server}: {advice} ({error})")))
    }
}

/// Returns the name that the certificate of `server`, a `host:port`, must list.
fn server_name(server: &str) -> io::Result<ServerName<'static>> {
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}
