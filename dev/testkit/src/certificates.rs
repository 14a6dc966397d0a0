use std::fs;
use std::path::PathBuf;

use crate::error::Error;
use crate::server::{Account, Folder, Launch, find_program};
use crate::system;

const MISSING: Error = Error::NotInstalled { what: "OpenSSL", how: "`apt-get install openssl`" };

/// A certificate authority for tests, with a server and a client certificate that it has signed.
///
/// The PEM files are in a temporary folder, which is removed when this value is dropped. The
/// server's certificate lists only the name `localhost`, and no IP address.
#[derive(Debug)]
pub struct Certificates {
    folder: Folder,
}

impl Certificates {
    /// Creates new keys and certificates with the `openssl` program.
    pub fn create() -> Result<Self, Error> {
        const SIGNED: &str = "-CA ca.pem -CAkey ca.key -addext basicConstraints=critical,CA:FALSE";

        let openssl = find_program(&["openssl"], &[]).ok_or(MISSING)?;
        let folder = Folder::create("certificates")?;
        for (name, options) in [
            ("ca", String::new()),
            ("server", format!("{SIGNED} -addext subjectAltName=DNS:localhost")),
            ("client", SIGNED.to_owned()),
        ] {
            let request = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -keyout {name}.key \
                 -out {name}.pem -subj /CN={name} {options}"
            );
            let launch = Launch::new(&openssl, folder.path()).args(request.split_whitespace());
            let (status, answer) = launch.output().map_err(Error::io("running openssl"))?;
            if !status.success() {
                return Err(Error::Answer { asked: format!("`openssl {request}`"), answer });
            }
        }
        Ok(Self { folder })
    }

    /// Returns the path of `ca.pem`, `server.pem`, `server.key`, `client.pem` or `client.key`.
    pub fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Writes the server's key and certificate into one file, which only `owner` can read.
    /// PostgreSQL refuses a key that other users can read.
    pub(crate) fn server_bundle(&self, to: PathBuf, owner: Option<&Account>) -> Result<PathBuf, Error> {
        let write = || {
            fs::write(
                &to,
                [fs::read(self.file("server.key"))?, fs::read(self.file("server.pem"))?].concat(),
            )?;
            system::set_mode(&to, 0o600)
        };
        write().map_err(Error::io("copying the server's certificate"))?;
        owner.map_or(Ok(()), |owner| owner.own(&to))?;
        Ok(to)
    }
}
